"""Checks that the shell blocks of a page can be pasted into interactive zsh."""

import re
from collections.abc import Iterator
from pathlib import Path

BLOCK = re.compile(r"(?ms)^ *```(?:sh|bash|zsh|shell|console)\n(.*?)^ *```$")
# A here-document, an escaped character or a quoted string.
LITERAL = re.compile(
    r"""(?ms)<<-?\s*['"]?(\w+)['"]?\n.*?^\s*\1$|\\.|'[^']*'|"(?:\\.|[^"\\])*\""""
)
COMMENT = re.compile(r"(?<!\S)#")


def problems(page: Path) -> Iterator[str]:
    text = page.read_text()
    for block in BLOCK.finditer(text):
        first = text.count("\n", 0, block.start(1)) + 1
        code = LITERAL.sub(lambda found: re.sub(r".", "_", found[0]), block[1])
        lines = zip(block[1].splitlines(), code.splitlines(), strict=True)
        for number, (line, unquoted) in enumerate(lines, first):
            if COMMENT.search(unquoted):
                yield f"{page}:{number}: zsh takes a comment as arguments; move it into the text"
            if "jobs -p" in line:
                yield f"{page}:{number}: `$(jobs -p)` is empty in zsh; save `$!` instead"
