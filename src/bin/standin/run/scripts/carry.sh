# shellcheck shell=sh disable=SC2154,SC2016 # `enter` in host.sh sets `dir`. Inner shells expand the quoted scripts.
# Moves the files that a job has written when its working directory is replaced or removed. files.sh describes the sets.
# A file keeps its relative path, and is never deleted unless it is a copy. These files are added to a set:
#   manifest  the size, time and name of each file after the setup; every other file is the job's
#   carried   the names of the job's files that came from another set, which their times may not show
#   started   written before the setup
#   list      a scratch file
#   copies    the names of the files that another set has too; they are deleted unless this set is the current one
# Names in lists start with `./` and end with a null byte.

# A lone `/` in a list reports a failure to the end of the pipeline.
sorted() { LC_ALL=C sort -S 256M -z -u || printf '/\0'; }

# Lists the current directory as in a manifest.
listing() {
    find . -name __pycache__ -prune -o \( -type f -o -type l -o -type d -empty \) -printf '%s %T@ %p\0' || printf '/\0'
}

check_tools() {
    { find /dev/null -printf '' && comm -z /dev/null /dev/null && cut -z -f 1 /dev/null; } 2>/dev/null ||
        fail "--send, --setup and --output need GNU findutils and coreutils 8.25 or later; install them on this host"
}

# A directory that cannot be listed is omitted. Its files then count as the job's, so they are never deleted.
write_manifest() {
    find . -type d ! -perm -500 -exec chmod u+rx {} \; 2>/dev/null
    listing 2>/dev/null | cut -z -s -d ' ' -f 1- | LC_ALL=C sort -S 256M -z -u >../manifest
}

# job_files SET: lists the files, links and empty directories that the job has created or changed.
job_files() (
    [ -f "$1/ready" ] && cd "$1/files" || exit 0
    [ ! -f ../carried ] || cat ../carried || exit
    listing | sorted | { LC_ALL=C comm -z -23 - ../manifest || printf '/\0'; } | cut -z -d ' ' -f 3-
)

# Defines tests for a name in the current directory. A file behind a link to another place outlasts its set.
name_tests='root=$(pwd -P)
for f; do [ "$f" != / ] || exit 1; done
exists() { [ -e "$1" ] || [ -L "$1" ]; }
is_directory() { [ -d "$1" ] && [ ! -L "$1" ]; }
is_in_set() {
    exists "$1" && ! is_directory "$1" && cd -P "${1%/*}" && place=$PWD && cd "$root" || return
    case $place/ in "$root"/*) ;; *) return 1 ;; esac
}
is_output() {
    case $1 in "./${output:-.}" | "./${output:-.}"/* | "./${old_output:-.}" | "./${old_output:-.}"/*) return 0 ;; esac
    return 1
}
'

# for_names DIRECTORY SCRIPT: runs the script there, with batches of the names in the input as arguments.
for_names() (
    cd "$1" && export output old_output to kept dir pass &&
        sorted | xargs -0 -r -n 200 sh -c "$name_tests$2" sh
)

# Some programs create read-only directories.
make_writable() { find "$1" -type d ! -perm -700 -exec chmod u+rwx {} \; 2>/dev/null; }

# Passes consecutive arguments of one directory to `handle`, because they need only one command.
by_directory='while [ $# -gt 0 ]; do
    parent=${1%/*} count=0 names=
    for f; do
        [ "${f%/*}" = "$parent" ] || break
        count=$((count + 1)) names="$names \"\${$count}\""
    done
    eval "handle $names"
    shift "$count"
done'

# keep_files SET CONDITION: moves those of the job's files to `kept` whose name `$f` meets the condition.
keep_files() {
    [ -f "$1/ready" ] || return 0
    kept=$(kept_dir "$(basename "${1%/*}")")
    # The list stays in memory, because the disk may be full.
    { job_files "$1" || printf '/\0'; } | for_names "$1/files" 'for f; do
        shift
        # A carried name may now pass through a link. The file is listed under its real name too.
        ! is_in_set "$f" || [ "$place/${f##*/}" != "$root${f#.}" ] || ! { '"$2"'; } || set -- "$@" "$f"
    done
    handle() { mkdir -p "$kept/$parent" && mv "$@" "$kept/$parent/" || exit; }
    '"$by_directory" || fail "cannot move the files that the job has written from $1/files to $kept"
}

# delete_copies SET
delete_copies() {
    [ -f "$1/copies" ] || return 0
    for_names "$1/files" 'for f; do shift; ! is_in_set "$f" || set -- "$@" "$f"; done; rm -f "$@"' <"$1/copies"
    rm -f "$1/copies"
}

# Defines the steps of `copier` for a name in the current directory, and the same name in the directory $new.
copy_steps='new=$to/files
is_blocked() { while [ "$1" != . ] && ! exists "$new/$1"; do set -- "${1%/*}"; done; [ ! -d "$new/$1" ]; }
# retarget LINK DIRECTORY: sets `target`, and fails unless it was an absolute path into the old set.
retarget() {
    target=$(readlink "$1")
    for prefix in "$root" "$dir/work/${root##*/work/}"; do
        case $target/ in "$prefix"/*) target=$2${target#"$prefix"} && return ;; esac
    done
    return 1
}
is_behind_link() { [ "$(cd -P "$new/${1%/*}" && pwd)/${1##*/}" != "$(cd -P "$new" && pwd)${1#.}" ]; }
# A file behind a link may be another file of the job, or that of another host.
save() {
    [ ! -f "$new/$1" ] || [ "$1" -ef "$new/$1" ] || ! is_behind_link "$1" || cmp -s "$1" "$new/$1" ||
        { mkdir -p "$kept-2/${1%/*}" && mv "$new/$1" "$kept-2/$1"; }
}
is_from_setup() { [ ! "$new/$1" -ot "$to/started" ] && [ ! "$new/$1" -nt "$to/ready" ]; }
was_carried() { digest=${to##*/set-} && grep -q -s -z -x -F -e "$1" "$to/carried" "${to%/*}/carried-${digest%%+*}"; }
# Whether a file replaces the one that has its name. Behind a link, that may be from another host or an earlier run.
replaces() {
    case $pass in
    output) [ ! "$new/$1" -nt "$1" ] || is_from_setup "$1" || ! is_behind_link "$1" ;;
    other) [ "$1" -nt "$new/$1" ] && is_behind_link "$1" && was_carried "$1" ;;
    *) return 1 ;;
    esac
}
handle() {
    [ $# = 0 ] || ln "$@" "$new/$parent/" 2>/dev/null && return
    # Other hosts may copy to the same directory. A retry replaces what an interrupted copy has left.
    part=$new/$parent/.standin-partial-$(cat "$to/../disk") || exit
    for file; do
        [ ! "$file" -ef "$new/$file" ] || continue
        cp -fp "$file" "$part" && save "$file" && mv -f "$part" "$new/$file" && continue
        rm -f "$part"
        exit 1
    done
    sync -f "$new/$parent" 2>/dev/null || sync
}
'

# Copies its arguments to the set $to, as hard links where possible. $pass selects them: `other` files, the `output`, or
# the `linked` output outside the set. A file that cannot take its name stays in its set, and moves to `kept` with it.
copier=$copy_steps'parent= count=$#
while [ "$count" -gt 0 ]; do
    f=$1 count=$((count - 1))
    shift
    exists "$f" || continue
    case $pass in
    other) ! is_output "$f" ;;
    output) is_output "$f" ;;
    linked) ! is_in_set "$f" ;;
    esac || continue
    if is_directory "$f"; then mkdir -p "$new/$f" 2>/dev/null; continue; fi
    # Both sets may link to one directory.
    if [ "${f%/*}" -ef "$new/${f%/*}" ]; then
        [ ! -L "$f" ] || ! retarget "$f" "${to%/*}/current/files" || ln -sfn -- "$target" "$f" || exit
        printf "%s\0" "$f" >>"$to/carried" || exit
        continue
    fi
    # The link may lead to the very file that has its name in the new set.
    if [ -L "$f" ] && [ "$f" -ef "$new/$f" ] && ! is_directory "$f" && [ ! -L "$new/$f" ]; then
        for list in "$to/carried" ../copies; do printf "%s\0" "$f" >>"$list" || exit; done
        continue
    fi
    ! is_directory "$new/$f" || [ -n "$(find "$new/$f" ! -type d | head -n 1)" ] || rm -r "$new/$f" || exit
    if exists "$new/$f"; then
        [ ! -d "$new/$f" ] && replaces "$f" || continue
    elif [ ! -d "$new/${f%/*}" ] && ! mkdir -p "$new/${f%/*}"; then
        ! is_output "$f" || is_blocked "${f%/*}" || exit 1
        continue
    elif [ ! -w "$new/${f%/*}" ]; then
        is_output "$f" && chmod u+w "$new/${f%/*}" || continue
    fi
    for list in "$to/copies" "$to/carried" ../copies; do printf "%s\0" "$f" >>"$list" || exit; done
    ! exists "$new/$f" || { save "$f" && rm -f "$new/$f"; } || exit
    if [ -L "$f" ]; then
        retarget "$f" "$new"
        ln -s -- "$target" "$new/$f" || exit
    else
        set -- "$@" "$f"
    fi
done
'$by_directory

# Replaces a link by the file to which it led in the directory $0, which is going to be removed, if it now leads nowhere
# or to a file of the new setup.
link_resolver='for link; do
    [ -e "$0/$link" ] || continue
    if [ -e "$link" ]; then
        # A file of the job that has lost its name to the new setup.
        [ -f "$0/$link" ] && [ ! "$link" -ef "$0/$link" ] && [ "$0/$link" -nt "$0/../ready" ] &&
            ! cmp -s "$link" "$0/$link" || continue
    fi
    rm "$link" && cp -a "$(readlink -f "$0/$link")" "$link" || exit
done'

# output_files SET TEST...: lists what passes the tests of `find` in the output, also behind links to other disks.
output_files() (
    cd "$1/files" || exit
    shift
    for path in "$old_output" "$output"; do
        [ -d "${path:+./$path}" ] || continue
        find -H "./$path" \( -type f -o -type l \) "$@" -print0 || exit
        find -H "./$path" -type l -exec sh -c 'for link; do
            case $(readlink -f "$link")/ in "$0"/*) continue ;; esac
            [ ! -d "$link" ] || find -H "$link" \( -type f -o -type l \) -cnewer ../ready -print0 || exit
        done' "$(pwd -P)" {} + || exit
    done
)

# dropped_links OLD NEW: names the links through which the job may have written, and that the new setup lacks.
dropped_links() {
    to=$2
    (cd "$1/files" && find . -type l ! -newer ../ready -print0) | for_names "$1/files" 'for f; do
        case $(readlink -f "$f")/ in "$root"/*) continue ;; esac
        [ -d "$f" ] || { [ -f "$f" ] && { is_output "$f" || [ "$f" -nt ../ready ]; }; } || continue
        [ "$f" -ef "$to/files/$f" ] || printf "standin: %s no longer leads to %s, where files of the job may remain\n" \
            "${f#./}" "$(readlink -f "$f")"
    done'
}

# carry_files OLD NEW: copies the job's files to another set. They are deleted from the old one only after the switch.
carry_files() {
    to=$2
    name_disk "$to/.."
    make_writable "$1"
    rm -f "$1/copies" && delete_copies "$2" && keep_files "$2" 'is_output "$f"' || return
    { job_files "$1" && output_files "$1" -newer ../ready; } >"$1/list" || return
    # The output is last, because a link in the new set can give one of its files a second name.
    for pass in other output; do for_names "$1/files" "$copier" <"$1/list" || return; done
    # The manifest does not cover an output directory on another disk.
    output_files "$1" >"$1/list" || return
    pass=linked
    for_names "$1/files" "$copier" <"$1/list" && cd "$2/files" || return
    for path in "$old_output" "$output"; do
        [ ! -d "${path:+./$path}" ] || find -H "./$path" -type l -exec sh -c "$link_resolver" "$1/files" {} + || return
    done
}
