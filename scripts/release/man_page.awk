# Converts the output of `COMMAND --help` to a man page. Set the variables `page`, `version` and `date`.

# Escapes text for roff.
function escape(text) {
    gsub(/\\/, "\\e", text)
    gsub(/-/, "\\-", text)
    gsub(/`/, "\\(ga", text)
    gsub(/'/, "\\(aq", text)
    return "\\&" text
}

function section(title) {
    if (current == "EXAMPLES") print ".fi"
    current = toupper(title)
    print ".SH \"" current "\""
    if (current == "EXAMPLES") print ".nf"
    gap = has_text = 0
}

function item(term) {
    print ".TP\n\\fB" escape(term) "\\fR"
    gap = has_text = 0
}

NR == 1 {
    print ".TH " toupper(page) " 1 " date " \"dispatcher " version "\"\n.nh\n.ad l"
    section("Name")
    print page " \\- " escape($0)
    next
}

/^ *$/ { gap = has_text; next }

/^Usage: / {
    section("Synopsis")
    print escape(substr($0, 8))
    has_text = 1
    next
}

/^[A-Z][A-Za-z ]*:$/ { section(substr($0, 1, length - 1)); next }

current == "EXAMPLES" { print escape(substr($0, 3)); next }

# A subcommand or an environment variable, and its summary.
/^  [A-Za-z]/ {
    item($1)
    sub(/^ *[^ ]+ */, "")
    print escape($0)
    next
}

# An option or argument.
/^  (-|<|\[|    --)/ {
    sub(/^ */, "")
    item($0)
    next
}

{
    if (current == "NAME") section("Description")
    sub(/^ */, "")
    if (has_text) print gap ? ".sp" : ".br"
    print escape($0)
    gap = 0
    has_text = 1
}
