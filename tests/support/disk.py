"""A file system in memory, which knows every state that a power loss could leave.

Each file and folder has its synced content, and a list of changes since. A power loss treats each
of these changes independently of the others, so a later one may survive an earlier one:

- An overwrite within one sector leaves the old or the new bytes.
- Any other write is complete, missing, zero-filled, without its first half, or torn: after its
  first byte, in the middle, or before its last byte.
- A truncation, a new file, a new folder or a rename is done or undone. A rename is atomic within
  a folder. Between two folders, it is a change to each.

Syncing a file does not sync its name, and syncing a folder does not sync what is in it. An
operation that fails has no effect, except for the sync of a file: as on Linux, its writes can still
be read, but no later sync saves them.
"""

from __future__ import annotations

import fcntl
import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from itertools import product
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import NamedTuple, cast
from unittest.mock import patch

import raft

SECTOR_SIZE = 512

# All that a disk holds: each path with its content, which is None for a folder. Parents come first.
Image = tuple[tuple[str, bytes | None], ...]


class Write(NamedTuple):
    offset: int
    data: bytes
    is_atomic: bool = False

    def apply(self, content: bytes) -> bytes:
        before = content[: self.offset].ljust(self.offset, b"\0")
        return before + self.data + content[self.offset + len(self.data) :]

    def outcomes(self, content: bytes) -> list[bytes]:
        data, half = self.data, len(self.data) // 2
        remains = [data]
        if not self.is_atomic:
            remains += [bytes(len(data)), bytes(half) + data[half:]]
            remains += [data[:1], data[:half], data[:-1]]
        return [content, *(Write(self.offset, remain).apply(content) for remain in remains)]


class Truncate(NamedTuple):
    size: int

    def apply(self, content: bytes) -> bytes:
        return content[: self.size].ljust(self.size, b"\0")

    def outcomes(self, content: bytes) -> list[bytes]:
        return [content, self.apply(content)]


class FrozenFile(NamedTuple):
    """A file at one moment."""

    synced: bytes
    changes: tuple[Write | Truncate, ...]


class FrozenFolder(NamedTuple):
    """A folder at one moment, with all that is in it."""

    listings: frozenset[frozenset[tuple[str, FrozenFile | FrozenFolder]]]  # any one may survive


@lru_cache(maxsize=1024)
def power_loss_images(item: FrozenFile | FrozenFolder, path: str = "") -> tuple[Image, ...]:
    """Returns every distinct state in which a power loss could leave a file or a folder."""
    images: set[Image] = set()
    if isinstance(item, FrozenFile):
        contents = {item.synced}
        for change in item.changes:
            contents = {after for before in contents for after in change.outcomes(before)}
        return tuple(((path, content),) for content in contents)
    for listing in item.listings:
        children = (power_loss_images(child, f"{path}/{name}") for name, child in sorted(listing))
        own: Image = ((path, None),) if path else ()
        images.update(sum(combination, own) for combination in product(*children))
    return tuple(images)


class File:
    def __init__(self, content: bytes = b"") -> None:
        self.content = self.synced = content
        self.changes: list[Write | Truncate] = []

    def change(self, change: Write | Truncate) -> None:
        self.content = change.apply(self.content)
        self.changes.append(change)

    def sync(self) -> None:
        for change in self.changes:
            self.synced = change.apply(self.synced)
        self.changes = []

    def freeze(self) -> FrozenFile:
        return FrozenFile(self.synced, tuple(self.changes))


class Folder:
    def __init__(self) -> None:
        self.children: dict[str, File | Folder] = {}
        self.sync()

    def change(self, names: dict[str, File | Folder | None]) -> None:
        """Assigns these names atomically. None removes a name."""

        def apply(listing: dict[str, File | Folder]) -> dict[str, File | Folder]:
            return {name: child for name, child in (listing | names).items() if child}

        self.children = apply(self.children)
        self.listings += [
            after for after in map(apply, self.listings) if after not in self.listings
        ]

    def sync(self) -> None:
        self.listings: list[dict[str, File | Folder]] = [self.children]  # any one may survive

    def freeze(self) -> FrozenFolder:
        return FrozenFolder(
            frozenset(
                frozenset((name, child.freeze()) for name, child in listing.items())
                for listing in self.listings
            )
        )


class OpenFile(io.BytesIO):
    """The result of `open`. It is only for reading: raft.py writes through the descriptor."""

    def __init__(self, disk: Disk, file: File) -> None:
        super().__init__(file.content)
        self.disk, self.descriptor = disk, disk.new_descriptor(file)

    def fileno(self) -> int:
        return self.descriptor

    def __next__(self) -> bytes:
        self.disk.before("read")
        return super().__next__()

    def write(self, data: object) -> int:
        raise NotImplementedError("buffered writes are not simulated")


class Disk:
    """The functions of `os` and `fcntl` that raft.py uses.

    Each operation first calls `before` with its name, and fails if that raises.
    """

    O_RDONLY, R_OK, W_OK = os.O_RDONLY, os.R_OK, os.W_OK
    LOCK_SH, LOCK_EX, LOCK_NB = fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_NB

    def __init__(self) -> None:
        self.reset()

    def reset(self, image: Image = (), before: Callable[[str], None] = lambda name: None) -> None:
        """Replaces all that the disk holds with an image."""
        self.root, self.before = Folder(), before
        self.descriptors: list[File | Folder] = []
        self.read_paths: set[str] = set()  # of the files that were opened for reading
        self.short_write_end: int | None = None  # where the last write stopped, if it was partial
        for path, content in image:
            folder, name = self.locate(path)
            folder.change({name: Folder() if content is None else File(content)})
            folder.sync()

    @contextmanager
    def mounted(self) -> Iterator[None]:
        """Makes raft.py use this disk, given a folder from `path`."""
        with patch.multiple(raft, create=True, os=self, fcntl=self, open=self.open_file):
            yield

    def path(self, text: str) -> Path:
        disk = self

        class DiskPath(PurePosixPath):
            def exists(self) -> bool:
                disk.before("stat")
                return disk.find(self) is not None

            def mkdir(self, parents: bool = False, exist_ok: bool = False) -> None:
                if parents and not disk.find(self.parent):
                    self.parent.mkdir(parents=True)
                if not (exist_ok and disk.find(self)):
                    disk.mkdir(self)

        return cast(Path, DiskPath(text))

    def find(self, path: object) -> File | Folder | None:
        item: File | Folder | None = self.root
        for name in filter(None, str(path).split("/")):
            item = item.children.get(name) if isinstance(item, Folder) else None
        return item

    def locate(self, path: object) -> tuple[Folder, str]:
        """Returns the folder that a path is in, and its name there."""
        parent, _, name = str(path).rpartition("/")
        folder = self.find(parent)
        assert isinstance(folder, Folder), f"{parent} is not a folder"
        return folder, name

    def new_descriptor(self, item: File | Folder) -> int:
        self.descriptors.append(item)
        return len(self.descriptors) - 1

    def file(self, descriptor: int) -> File:
        file = self.descriptors[descriptor]
        assert isinstance(file, File)
        return file

    # The operations

    def open_file(self, path: Path, mode: str) -> OpenFile:
        self.before("open")
        folder, name = self.locate(path)
        if name not in folder.children and mode[0] in "wa":
            folder.change({name: File()})
        file = folder.children[name]
        assert isinstance(file, File)
        if mode[0] == "w" and file.content:
            file.change(Truncate(0))
        if mode[0] == "r" or "+" in mode:
            self.read_paths.add(str(path))
        return OpenFile(self, file)

    def open(self, path: Path, flags: int) -> int:
        self.before("open")
        item = self.find(path)
        assert item, f"{path} does not exist"
        return self.new_descriptor(item)

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        """Writes only the first half, unless the write is atomic or continues a partial one."""
        self.before("pwrite")
        file, end = self.file(descriptor), offset + len(data)
        is_atomic = end <= len(file.content) and offset // SECTOR_SIZE == (end - 1) // SECTOR_SIZE
        if is_atomic or offset == self.short_write_end:
            self.short_write_end = None
        else:
            data = data[: (len(data) + 1) // 2]
            self.short_write_end = offset + len(data)
        file.change(Write(offset, data, is_atomic))
        return len(data)

    def ftruncate(self, descriptor: int, size: int) -> None:
        self.before("ftruncate")
        self.file(descriptor).change(Truncate(size))

    def fstat(self, descriptor: int) -> SimpleNamespace:
        self.before("fstat")
        file = self.file(descriptor)
        return SimpleNamespace(st_dev=0, st_ino=id(file), st_size=len(file.content))

    def stat(self, path: Path) -> SimpleNamespace:
        self.before("stat")
        return SimpleNamespace(st_dev=0, st_ino=id(self.find(path)))

    def fsync(self, descriptor: int) -> None:
        item = self.descriptors[descriptor]
        try:
            self.before("fsync")
        except OSError:
            if isinstance(item, File):
                item.changes = [change for change in item.changes if type(change) is Truncate]
            raise
        item.sync()

    def mkdir(self, path: PurePosixPath) -> None:
        self.before("mkdir")
        folder, name = self.locate(path)
        assert name not in folder.children, f"{path} exists"
        folder.change({name: Folder()})

    def rename(self, source: Path, target: Path) -> None:
        self.before("rename")
        (old_folder, old_name), (new_folder, new_name) = self.locate(source), self.locate(target)
        item = old_folder.children[old_name]
        if old_folder is new_folder:
            old_folder.change({old_name: None, new_name: item})
        else:
            old_folder.change({old_name: None})
            new_folder.change({new_name: item})

    def listdir(self, path: Path) -> list[str]:
        self.before("listdir")
        folder = self.find(path)
        assert isinstance(folder, Folder)
        return list(folder.children)

    def flock(self, file: OpenFile, flags: int) -> None:
        self.before("flock")

    def access(self, path: Path, mode: int) -> bool:
        return True

    def close(self, descriptor: int) -> None:
        pass


class MacDisk(Disk):
    """As on macOS, fsync leaves the data in the drive's cache, and only F_FULLFSYNC saves it."""

    F_FULLFSYNC = 51

    def fsync(self, descriptor: int) -> None:
        pass

    def fcntl(self, descriptor: int, command: int) -> None:
        assert command == self.F_FULLFSYNC
        super().fsync(descriptor)
