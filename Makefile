# Only the tests, `check` and a soak on Dask need packages. They install them into .venv.
#
#   ARGS='...'          extra arguments for the command: make test ARGS='-k snapshot -x'
#   PYTHON=python3.12   the interpreter (3.10 or newer); `make clean` removes another one's .venv
#   SEEDS=10000         the number of seeds for make soak

PYTHON = python3
SEEDS = 1000
# The tests that are not the store's. pyproject.toml lists the store's.
TOOL_TESTS = tests/test_project.py tests/test_tools tests/test_workbench
PARALLEL = -n 3 --dist worksteal
RELEASE = https://github.com/jepsen-io/maelstrom/releases/download/v0.2.4/maelstrom.tar.bz2
SHA256 = 301ec71d6b12af0d765edb413f5cf5aa1046b5609bd4e31376a0b549548e5799

# Not empty if $(PYTHON) can run this code.
can_run = $(shell $(PYTHON) -c '$(1)' >/dev/null 2>&1 && echo yes)
IS_RECENT = import sys; assert sys.hexversion >= 0x30A0000
HAS_PYTEST := $(call can_run,import pytest; assert pytest.version_tuple[0] >= 7)

.PHONY: help run test test-tools check expected why model soak bench maelstrom real clean python

help:  ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-11s %s\n", $$1, $$2 }' Makefile

run:  ## run three nodes under partitions for ten seconds
	./maelstrom test -w lin-kv --bin raft.py --node-count 3 --concurrency 2n \
	    --time-limit 10 --rate 30 --nemesis partition --nemesis-interval 1 $(ARGS)

test: python $(if $(HAS_PYTEST),,.venv/pytest)  ## test the store: Map, node.py and raft.py
ifdef HAS_PYTEST
	$(PYTHON) -m pytest $(if $(call can_run,import xdist.scheduler.worksteal),$(PARALLEL)) $(ARGS)
else
	.venv/bin/python -m pytest $(PARALLEL) $(ARGS)
endif

test-tools: .venv/pytest .venv/dask  ## test the workbench, the tools and the documentation
	.venv/bin/python -m pytest $(PARALLEL) $(TOOL_TESTS) $(ARGS)

check: .venv/pytest .venv/linters  ## check formatting, lints and types
	.venv/bin/ruff format --check
	.venv/bin/ruff check
	.venv/bin/mypy --strict

expected: .venv/pytest  ## update the expected output of the seeded runs and the diagnostics
	UPDATE_EXPECTED=1 .venv/bin/python -m pytest $(PARALLEL) $(TOOL_TESTS) -k test_expected_output

why:  ## generate pages that show what breaks without a safety rule of Raft
	PYTHONPATH=.:tests $(PYTHON) -m learn.why.pages

model:  ## check a model of raft.py exhaustively (requires Spin): make model ARGS='--nodes 3'
	PYTHONPATH=.:tests $(PYTHON) -m tools.model.check $(ARGS)

DASK = $(if $(findstring --dask,$(ARGS)),.venv/dask)
soak: $(DASK)  ## run many simulations with random faults, on all cores: make soak SEEDS=10000
	PYTHONHASHSEED=0 PYTHONPATH=.:tests $(if $(DASK),.venv/bin/python,$(PYTHON)) -m tools.soak \
	    --seeds $(SEEDS) $(ARGS)

bench:  ## measure throughput, latency and CPU: make bench ARGS='--against HEAD~5'
	PYTHONPATH=.:tests $(PYTHON) -m tools.bench $(ARGS)

maelstrom:  ## install the real Maelstrom in .maelstrom/ (requires Java)
	mkdir -p .maelstrom
	curl --fail --location --output .maelstrom/release $(RELEASE)
	$(PYTHON) -c 'import hashlib, sys; sum = hashlib.sha256(sys.stdin.buffer.read()).hexdigest(); \
	    sys.exit(None if sum == "$(SHA256)" else "wrong SHA-256: " + sum)' < .maelstrom/release
	tar --extract --bzip2 --file .maelstrom/release --directory .maelstrom

real:  ## test raft.py on the real Maelstrom
	PYTHONPATH=.:tests $(PYTHON) -m tools.real

clean:  ## remove .venv and caches; keep store/ and .maelstrom/
	rm -rf .venv .hypothesis .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -prune -exec rm -r {} +

python:
	@$(if $(call can_run,$(IS_RECENT)),:,$(error Python 3.10 \
	    or newer is required, and $(PYTHON) is older or missing. Try: make PYTHON=python3.12 \
	    $(MAKECMDGOALS)))

.venv/created: | python
	@.venv/bin/python -c 'import pip; $(IS_RECENT)' 2>/dev/null || \
	    $(PYTHON) -m venv --clear .venv || { rm -rf .venv; \
	    echo 'Cannot create .venv. On Debian or Ubuntu, install python3-venv.' >&2; exit 1; }
	@touch $@

.venv/pytest: PACKAGES = pytest pytest-xdist hypothesis
.venv/linters: PACKAGES = mypy ruff
.venv/dask: PACKAGES = distributed
.venv/pytest .venv/linters .venv/dask: tests/requirements.txt .venv/created
	.venv/bin/python -m pip install --quiet --disable-pip-version-check --constraint $< $(PACKAGES)
	@touch $@
