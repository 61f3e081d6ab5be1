# Only `test`, `check` and `expected` need packages, which they install into .venv on first use.
#
#   ARGS='...'          extra arguments for the command: make test ARGS='-k launcher -x'
#   PYTHON=python3.12   the interpreter to use (3.10 or newer)
#   SEEDS=10000         the number of seeds for make soak

PYTHON = python3
SEEDS = 1000
INSTALLED = .venv/installed
RELEASE = https://github.com/jepsen-io/maelstrom/releases/download/v0.2.4/maelstrom.tar.bz2
SHA256 = 301ec71d6b12af0d765edb413f5cf5aa1046b5609bd4e31376a0b549548e5799

.PHONY: help run test check expected why model soak bench maelstrom real clean

help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "make %-10s %s\n", $$1, $$2 }' Makefile

run:  ## run three nodes under partitions for ten seconds
	./maelstrom test -w lin-kv --bin raft.py --node-count 3 --concurrency 2n \
	    --time-limit 10 --rate 30 --nemesis partition --nemesis-interval 1 $(ARGS)

test: $(INSTALLED)  ## run the tests
	.venv/bin/python -m pytest -n 3 --dist worksteal $(ARGS)

check: $(INSTALLED)  ## check formatting, lints and types
	.venv/bin/ruff format --check
	.venv/bin/ruff check
	.venv/bin/mypy --strict

expected: $(INSTALLED)  ## update the expected output of the seeded runs and the diagnostics
	UPDATE_EXPECTED=1 .venv/bin/python -m pytest -n 3 -k test_expected_output

why:  ## generate pages that show what breaks without each of Raft's safety rules
	PYTHONPATH=.:tests:tests/nodes $(PYTHON) -m tools.why.pages

model:  ## check a model of raft.py exhaustively (requires Spin): make model ARGS='--nodes 3'
	PYTHONPATH=.:tests $(PYTHON) -m tools.model.check $(ARGS)

soak:  ## run many simulations with random faults, on all cores: make soak SEEDS=10000
	PYTHONHASHSEED=0 PYTHONPATH=.:tests $(PYTHON) -m tools.soak --seeds $(SEEDS) $(ARGS)

bench:  ## measure throughput, latency and CPU: make bench ARGS='--against HEAD~5'
	PYTHONPATH=.:tests $(PYTHON) -m tools.bench $(ARGS)

maelstrom:  ## install the real Maelstrom in .maelstrom/ (requires Java)
	mkdir -p .maelstrom
	curl --fail --location --output .maelstrom/release $(RELEASE)
	echo "$(SHA256)  .maelstrom/release" | sha256sum --check
	tar --extract --bzip2 --file .maelstrom/release --directory .maelstrom

real:  ## test raft.py on the real Maelstrom
	PYTHONPATH=.:tests $(PYTHON) -m tools.real

clean:  ## remove .venv and caches; keep store/ and .maelstrom/
	rm -rf .venv .hypothesis .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -prune -exec rm -r {} +

$(INSTALLED): tests/requirements.txt
	$(PYTHON) -m venv .venv
	.venv/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	touch $@
