# shellcheck shell=bash
# Functions for the other scripts, which source this file in the project's root. Those called use_... put a tool on the
# PATH. A tool that is not installed is put into the cache directory, once for the machine.

readonly tools=${XDG_CACHE_HOME:-$HOME/.cache}/standin/tools
PATH=$PATH:$tools/bin

# micromamba exits with status 0 after Ctrl-C, so bash would continue.
trap 'exit 130' INT

# An installed tool is used if it is at least this new.
declare -rA tool_versions=(
    [nextest]=0.9.132
    [deny]=0.19.0
    # It must understand the JSON that the compiler's rustdoc writes.
    [semver-checks]=0.51.0
)

say() { echo "${0##*/}: $*" >&2; }

in_ci() { [[ ${CI:-false} != false && ${CI:-} != 0 ]]; }

fail() {
    say "$*"
    exit 1
}

# Prints cargo's target directory, wherever it is configured.
target_directory() {
    cargo metadata --no-deps --format-version 1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/'
}

# Builds the workspace, and sets `libraries` to rustc's arguments for every crate that a member depends on directly.
find_libraries() {
    scripts/setup jq
    local messages direct
    messages=$(target_directory)/libraries.json
    mkdir -p "${messages%/*}"
    cargo build --locked --all-features --lib --bins --message-format=json-render-diagnostics >"$messages"
    direct=$(cargo metadata --locked --format-version 1 --filter-platform host-tuple |
        jq '[.workspace_members as $members | .resolve.nodes[] | select(.id | IN($members[])) | .dependencies[]]')
    # A crate that build scripts use, too, is built twice. Their copy is the one without optimisation.
    mapfile -t libraries < <(jq --slurp --raw-output --argjson direct "$direct" '
        ([.[].linked_paths[]?] | unique[] | "-L\(.)"),
        ([.[].filenames[]? | select(test("[.](rlib|so)$")) | sub("/[^/]*$"; "")] | unique[] | "-Ldependency=\(.)"),
        ([.[] | select(.reason == "compiler-artifact" and (.package_id | IN($direct[])))
            | {name: .target.name, level: .profile.opt_level, file: .filenames[] | select(endswith(".rlib"))}]
            | group_by(.name)[] | max_by(.level) | "--extern=\(.name)=\(.file)")' "$messages")
    libraries+=(--edition=2024)
    ((${#libraries[@]} > 10)) || fail 'the built libraries were not found'
}

# use_cargo_tool NAME: provides `cargo NAME`.
use_cargo_tool() {
    local package=cargo-$1 version=${tool_versions[$1]}
    local root=$tools/$package-$version
    local installed
    installed=$("$package" "$1" --version 2>/dev/null | awk 'NR == 1 { print $2 }') || true
    [[ -n $installed ]] && printf '%s\n' "$version" "$installed" | sort --check=quiet --version-sort && return
    PATH=$root/bin:$PATH
    [[ -x $root/bin/$package ]] && return
    # conda-forge has some of them prebuilt.
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$root" --channel conda-forge "$package=$version" &>/dev/null && return
        rm -rf "$root"
    fi
    say "building $package, once for this machine"
    # Optimisation would take far longer than it saves.
    cargo install --locked --quiet --root "$root" --target-dir "$root/build" --debug \
        --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false \
        "$package@$version" || fail "install $package, then run this again"
    rm -rf "$root/build"
}

# use_python_packages NAME PACKAGE==VERSION...: provides their programs, from the virtual environment $tools/NAME. Its
# file `installed` lists the packages, and exists only if the installation is complete.
use_python_packages() {
    local root=$tools/${1:?} wanted
    shift
    wanted=$(printf '%s\n' "$@")
    mkdir -p "$tools"
    (
        flock 9
        [[ -x $root/bin/python && -f $root/installed && $(<"$root/installed") == "$wanted" ]] && exit
        # Debian packages this module separately. No program has its name, so scripts/setup installs the package.
        python3 -c 'import ensurepip' 2>/dev/null || scripts/setup ensurepip:python3-venv || exit
        say "installing ${root##*/}, once for this machine"
        python3 -m venv --clear "$root" &&
            "$root/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: "$@" >&2 &&
            echo "$wanted" >"$root/installed"
    ) 9>"$root.lock" || fail "${root##*/} could not be installed into $root"
    PATH=$root/bin:$PATH
}

update_package_lists() {
    if [[ $(id -u) -eq 0 ]]; then apt-get update; else sudo -n apt-get update; fi >&2
}

# download_one_of PACKAGE...
download_one_of() {
    local package
    for package; do apt-get download "$package" && return; done
    return 1
}

# use_unpacked PROGRAM PACKAGE...: takes a program from the first of these Debian packages that exists. The package is
# not installed, because that would start a server.
use_unpacked() {
    local program=$1 dir status=0
    shift
    command -v "$program" >/dev/null && return
    command -v apt-get >/dev/null || return
    say "downloading $program, once for this machine"
    dir=$(mktemp -d)
    (
        cd "$dir" &&
            { download_one_of "$@" &>/dev/null || { update_package_lists && download_one_of "$@"; }; } &&
            dpkg-deb --extract ./*.deb . &&
            install -D "usr/bin/$program" "$tools/bin/$program"
    ) || status=1
    rm -rf "$dir"
    return "$status"
}

# use_conda_package PROGRAM VERSION: provides a program whose package on conda-forge has the same name.
use_conda_package() {
    local root=$tools/$1-$2
    PATH=$PATH:$root/bin
    command -v "$1" >/dev/null && return
    command -v micromamba >/dev/null || return
    say "downloading $1, once for this machine"
    micromamba create --yes --quiet --prefix "$root" --channel conda-forge "$1=$2" >&2 && return
    rm -rf "$root"
    return 1
}

# Provides `weed`. Releases before 4.18 let several concurrent conditional writes succeed.
use_seaweedfs() {
    local version=4.18 installed
    local root=$tools/seaweedfs-$version
    installed=$(weed version 2>/dev/null | awk '$1 == "version" { print $3 }') || true
    [[ -n $installed ]] && printf '%s\n' "$version" "$installed" | sort --check=quiet --version-sort && return
    PATH=$root/bin:$PATH
    [[ -x $root/bin/weed ]] && return
    command -v micromamba >/dev/null || return
    say 'downloading SeaweedFS, once for this machine'
    micromamba create --yes --quiet --prefix "$root" --channel conda-forge "seaweedfs=$version" >&2 && return
    rm -rf "$root"
    return 1
}

# Provides patchelf, and sets `portable` to the prefix of a compiler's programs, and `portable_glibc` to the version of
# glibc for which it builds.
use_portable_compiler() {
    portable_glibc=2.28
    local root=$tools/gcc-14-glibc-$portable_glibc
    portable=$root/bin/x86_64-conda-linux-gnu-
    PATH=$PATH:$root/bin
    [[ -x ${portable}g++ && -x $root/bin/patchelf ]] && return
    command -v micromamba >/dev/null || fail "install micromamba, which fetches a compiler for glibc $portable_glibc"
    say 'downloading a compiler, once for this machine'
    micromamba create --yes --quiet --prefix "$root" --channel conda-forge \
        gxx_impl_linux-64=14 "sysroot_linux-64=$portable_glibc" patchelf >&2 && return
    rm -rf "$root"
    fail 'the compiler could not be installed'
}

# has_release COMMIT: whether the history has a released commit. In CI it must.
has_release() {
    local why
    if [[ ! -e .git ]]; then
        why='this copy has no history; use a clone of the repository'
    elif git cat-file -e "$1^{commit}" 2>/dev/null; then
        return 0
    elif [[ $(git rev-parse --is-shallow-repository) == true ]]; then
        why='this clone is shallow; run "git fetch --unshallow"'
    else
        fail "there is no commit $1"
    fi
    ! in_ci || fail "$1 cannot be checked: $why"
    say "SKIPPED $1: $why"
    return 1
}
