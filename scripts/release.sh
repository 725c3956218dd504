#!/usr/bin/env bash
# Usage: release.sh [DIRECTORY]
#
# Builds dispatcher-VERSION-TARGET.tar.gz and its SHA-256 file in DIRECTORY (default: target/dist),
# then unpacks the archive elsewhere and runs the demo from it. The archive has the layout of /usr/local.
#
# FEATURES adds cargo features, such as "kafka". PROGRAMS names a directory with prebuilt `dispatcher`
# and `worker` binaries, and skips the build.
#
# docs/deployment.md shows how to install the archive. Outside a git repository, set DISPATCHER_COMMIT
# to the commit that `dispatcher --version` should print.
#
# Needs Python 3, bash 4, GNU coreutils and GNU tar. On macOS, run the following first, and install the
# archive with `sudo gtar` in place of `sudo tar`:
#
#   brew install bash coreutils gnu-tar
#   export PATH="$(brew --prefix coreutils)/libexec/gnubin:$(brew --prefix gnu-tar)/libexec/gnubin:$PATH"
set -euo pipefail
if ((BASH_VERSINFO[0] < 4)) || [[ $(tar --version) != *GNU* ]] || ! install --version >/dev/null 2>&1; then
    echo "release.sh: needs bash 4, GNU coreutils and GNU tar on the PATH; for macOS, see the top of this script" >&2
    exit 1
fi
if [ $# -gt 1 ] || [[ ${1:-} == -* ]]; then
    echo "usage: [FEATURES=LIST] [PROGRAMS=DIRECTORY] release.sh [DIRECTORY]" >&2
    exit 2
fi
output=${1:+$(realpath --canonicalize-missing "$1")}
programs=${PROGRAMS:+$(realpath --canonicalize-existing "$PROGRAMS")}
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
output=${output:-$(target_dir)/dist}

version_of() { # PROGRAM
    "$1" --version | cut -d ' ' -f 2
}

# Writes the man page of a command, and those of its subcommands, from their help.
write_man_pages() { # PROGRAM [SUBCOMMAND...]
    local help page subcommands subcommand
    help=$("$root/bin/$1" "${@:2}" --help)
    page=$(IFS=- && echo "$*")
    subcommands=$(awk '/^[A-Z].*:$/ { listed = $0 != "Examples:" } listed && /^  [a-z]/ && $1 != "help" { print $1 }' <<<"$help")
    awk -v page="$page" -v version="$version" -v date="$(date --utc --date "@$epoch" +%F)" \
        -f scripts/release/man_page.awk <<<"$help" >"$root/share/man/man1/$page.1"
    for subcommand in $subcommands; do
        write_man_pages "$@" "$subcommand"
    done
}

# The worker has no subcommands, so the names of its options are all there is to complete.
worker_completions() { # SHELL
    local options
    mapfile -t options < <("$root/bin/worker" --help | sed -nE 's/^  (-., |    )(--[a-z-]+).*/\2/p')
    case $1 in
    bash) echo "complete -o default -W '${options[*]}' worker" ;;
    zsh) printf '#compdef worker\n_gnu_generic "$@"\n' ;;
    fish) printf 'complete -c worker -l %s\n' "${options[@]#--}" ;;
    esac
}

write_completions() { # SHELL PATH, where %s in PATH is the program
    mkdir -p "$root/share/${2%/*}"
    "$root/bin/dispatcher" completions "$1" >"$root/share/${2/\%s/dispatcher}"
    worker_completions "$1" >"$root/share/${2/\%s/worker}"
}

if [ -z "$programs" ]; then
    cargo build --release --locked --package dispatcher --package worker --features "${FEATURES:-}"
    programs=$(target_dir)/release
fi
version=$(version_of "$programs/dispatcher")
[ "$(version_of "$programs/worker")" = "$version" ] || fail "$programs/worker is not version $version"
name=dispatcher-$version-$(rustc --print host-tuple)
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/$name
install -D -t "$root/bin" "$programs"/{dispatcher,worker}
install -D -m 644 -t "$root/lib/systemd/system" examples/deploy/systemd/*.service
install -D -m 644 -t "$root/share/doc/dispatcher" CHANGELOG.md LICENSE-APACHE LICENSE-MIT
install -D -m 644 -t "$root/share/doc/dispatcher/docs" docs/upgrading.md
install -D -m 644 -t "$root/share/doc/dispatcher/examples" examples/deploy/systemd/*.toml
scripts/release/notices.py --package dispatcher --package worker --features "${FEATURES:-}" >"$root/share/doc/dispatcher/THIRD-PARTY-NOTICES"
mkdir -p "$root/share/man/man1"
write_man_pages dispatcher
write_man_pages worker
write_completions bash bash-completion/completions/%s
write_completions zsh zsh/site-functions/_%s
write_completions fish fish/vendor_completions.d/%s.fish

# The same files give the same archive, whoever builds it.
mkdir "$scratch/check"
tar --create --directory "$scratch" --sort=name --mtime="@$epoch" --owner=0 --group=0 --numeric-owner \
    --mode=u=rwX,go=rX "$name" | gzip --no-name >"$scratch/check/$name.tar.gz"
rm -r "$root"

cd "$scratch/check"
sha256sum "$name.tar.gz" >"$name.tar.gz.sha256"
tar --extract --file "$name.tar.gz"
"$name/bin/dispatcher" --version
"$name/bin/worker" --version
"$name/bin/dispatcher" demo >demo.log 2>&1 || fail "the demo failed: $(cat demo.log)"
echo "the demo succeeded"

install -D -m 644 -t "$output" "$name.tar.gz" "$name.tar.gz.sha256"
echo "$output/$name.tar.gz"
