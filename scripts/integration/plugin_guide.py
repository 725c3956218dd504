"""Usage: plugin_guide.py DIRECTORY

Writes the files of docs/plugins.md there, and checks that its excerpts match the code.
"""

import re
import sys
from pathlib import Path

GUIDE = Path("docs/plugins.md")
BLOCK = re.compile(r"<!-- (file|excerpt): (\S+) -->\n```[^\n]*\n(.*?)```", re.DOTALL)


def normalized(code: str) -> str:
    return " ".join(code.split())


def main(directory: Path) -> None:
    for kind, name, code in BLOCK.findall(GUIDE.read_text()):
        if kind == "file":
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)
        elif normalized(code) not in normalized(Path(name).read_text()):
            sys.exit(f"{GUIDE}: this excerpt differs from {name}:\n{code}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
