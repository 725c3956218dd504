"""Fails if sibling modules of a crate import each other, directly or through others.

Usage: import_cycles.py [CRATE...]

Without arguments, it checks every crate of the source tree. A module includes its submodules. It may
use what its parent defines, but a name that the parent imports counts for the module that defines it.
Tests may import anything. Method calls and names that arrive through a glob import are not followed.
"""

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

Module = tuple[str, ...]
Graph = dict[Module, set[Module]]

TESTS = {"tests", "simulation"}
STORE_TESTS = ("store", "contract")
# rustfmt closes a top-level module in the first column.
INLINE_TESTS = re.compile(
    r"^(?:pub\(\w+\) )?mod tests \{$.*?^\}$", re.MULTILINE | re.DOTALL
)
COMMENT = re.compile(r"^\s*//.*$", re.MULTILINE)
USE = re.compile(r"^( *)(?:pub(?:\([^)]*\))? )?use ([^;]*);", re.MULTILINE)
VISIBILITY = re.compile(r"\bpub\([^)]*\)")
PATH = re.compile(r"\b(?:crate|super)(?:::\w+)+")


def crates(folder: Path) -> Iterator[Path]:
    if (folder / "Cargo.toml").is_file() and (folder / "src").is_dir():
        yield folder
    for child in sorted(folder.iterdir()):
        if (
            child.is_dir()
            and child.name not in {"target", "node_modules"}
            and not child.name.startswith(".")
        ):
            yield from crates(child)


def module_of(source: Path, file: Path) -> Module:
    parts = file.relative_to(source).with_suffix("").parts
    return parts[:-1] if parts[-1] == "mod" or parts == ("lib",) else parts


def leaves(tree: str) -> Iterator[tuple[str, Module]]:
    """Yields each name that a `use` declaration binds, with its path."""
    prefixes: list[Module] = [()]
    for text, end in re.findall(r"([^{},]*)([{},])", f"{tree},"):
        written, _, alias = text.partition(" as ")
        path = (*prefixes[-1], *re.findall(r"\w+|\*", written))
        if end == "{":
            prefixes.append(path)
            continue
        if written.strip():
            path = path[:-1] if path[-1] == "self" else path
            yield alias.strip() or path[-1], path
        if end == "}":
            prefixes.pop()


class Crate:
    def __init__(self, source: Path) -> None:
        self.paths: dict[Module, list[Module]] = {}
        self.names: dict[Module, dict[str, Module]] = defaultdict(dict)
        for file in sorted(source.rglob("*.rs")):
            module = module_of(source, file)
            if TESTS.isdisjoint(module) and module[:2] != STORE_TESTS:
                self.read(
                    module, COMMENT.sub("", INLINE_TESTS.sub("", file.read_text()))
                )

    def read(self, module: Module, code: str) -> None:
        inline = PATH.findall(VISIBILITY.sub("", USE.sub("", code)))
        self.paths[module] = [tuple(path.split("::")) for path in inline]
        for indent, tree in USE.findall(code):
            for name, path in leaves(tree):
                self.paths[module].append(path)
                if not indent:
                    self.names[module][name] = path

    def targets(self, module: Module, path: Module) -> Iterator[Module]:
        """Yields the module that a path names, then each one that its item is imported from."""
        for index, name in enumerate(path):
            imported = self.names[module].get(name)
            if name == "crate":
                module = ()
            elif name == "super":
                module = module[:-1]
            elif (*module, name) in self.paths:
                module = (*module, name)
            elif imported and imported[0] != name:
                yield from self.targets(module, (*imported, *path[index + 1 :]))
                break
            elif name != "self":
                break
        yield module

    def sibling_imports(self) -> Graph:
        graph: Graph = defaultdict(set)
        for module, paths in self.paths.items():
            for target in {
                target for path in paths for target in self.targets(module, path)
            }:
                for depth, (own, other) in enumerate(
                    zip(module, target, strict=False), 1
                ):
                    if own != other:
                        graph[module[:depth]].add(target[:depth])
                        break
        return graph


def cycles(graph: Graph) -> Iterator[list[Module]]:
    while True:
        try:
            TopologicalSorter(
                {module: sorted(graph[module]) for module in sorted(graph)}
            ).prepare()
        except CycleError as error:
            cycle: list[Module] = error.args[1][::-1]
            yield cycle
            graph[cycle[0]].remove(cycle[1])
        else:
            return


def main() -> int:
    found = [
        f"{crate}: {' -> '.join('::'.join(module) for module in cycle)}"
        for crate in list(map(Path, sys.argv[1:])) or crates(Path())
        for cycle in cycles(Crate(crate / "src").sibling_imports())
    ]
    for line in found:
        print(line, file=sys.stderr)
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
