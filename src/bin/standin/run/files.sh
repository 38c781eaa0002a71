# shellcheck shell=sh disable=SC2154 # `enter` in host.sh sets `dir` and `id`.
# The part of `--send`, `--setup` and `--output` that runs on a host. It adds these files to those of host.sh:
#   work/ID/set-DIGEST/files/   a working directory, for one version of the sent files and the setup command
#   work/ID/set-DIGEST/ready    written after the setup; contains the relative path of the output directory, if any
#   work/ID/program-HASH        a link to the set of the program whose fingerprint starts with HASH
#   work/ID/current             a link to the set that holds the job's output, or else to the last one in use
#   work/ID/disk, disks         the random id of this copy of the job's directory, and the ids of all known copies
#   work/ID/ran-at-home         exists if the job had data before it got a working directory
#   kept/ID-DIGEST/             the other files that jobs have written to a working directory; never deleted
#   setup.log                   the output of the last setup command

# program_link FILE: the link for the program that this file names.
program_link() { echo "$dir/work/$id/program-$(content "$1" | cut -d ' ' -f 2 | cut -d . -f 1)"; }

# output_of SET: fails if the set has no output directory.
output_of() { [ -s "$1/ready" ] && printf '%s\n' "$1/files/$(cat "$1/ready")"; }

has_output() { from=$(output_of "$dir/work/$id/current") && [ -n "$(ls -A "$from" 2>/dev/null)" ]; }

# as_pattern FILE: the path in this file, as a pattern of `find`.
as_pattern() { sed 's/[][*?\\]/\\&/g' "$1"; }

# written SET ACTION...: applies an action of `find` to the files that the job has written outside its output.
written() (
    [ -f "$1/ready" ] && cd "$1/files" || exit 0
    shift
    pattern=$(as_pattern ../ready)
    # A moved or unpacked file has an old modification time. A new link to a package's file changes its status too.
    changed=-cnewer
    find ../ready "$changed" ../ready >/dev/null 2>&1 || changed=-newer
    find . \( -path "./${pattern:-.}" -o -name __pycache__ \) -prune -o \( -type f -o -type l \) \
        \( -newer ../ready -o "$changed" ../ready -links 1 \) "$@"
)

# kept_dir SET
kept_dir() { printf '%s/kept/%.8s-%.8s\n' "$dir" "$(basename "${1%/*}")" "${1##*/set-}"; }

# keep_written SET TEST...: moves those of these files that pass the tests of `find` to the directory `kept`.
keep_written() {
    kept=$(kept_dir "$1")
    # shellcheck disable=SC2016 # The inner shell expands these variables.
    written "$@" -exec sh -c 'for f; do mkdir -p "$0/${f%/*}" && mv -f "$f" "$0/$f" || exit; done' "$kept" {} + ||
        fail "cannot move the files that the job has written from $1/files to $kept"
}

# remove_set SET
remove_set() {
    keep_written "$1"
    # Some package managers create read-only directories.
    rm -f "$1/ready" && { rm -rf "$1" 2>/dev/null || { chmod -R u+w "$1" && rm -rf "$1"; }; }
}

remove_files() {
    for old in "$dir"/work/*/set-*; do remove_set "$old"; done
    rm -rf "$dir/work"
}

# receive_files HASH DIGEST OUTPUT EXPORTS COMMAND: after the reply `send`, the input is a tar archive.
receive_files() {
    ! has_ended || return 0
    work=$dir/work/$id
    new=$work/set-$2 setup_group=
    (umask 077 && mkdir -p "$work") && check_owner && chmod 700 "$dir" || exit 1
    exec 5>>"$work/lock"
    flock -n 5 || reply notice "waiting for another command that is sending files"
    until flock -n 5; do reply busy && sleep 1 || exit 1; done
    used=$(for link in "$work/current" "$(program_link job)" "$(program_link previous)"; do readlink "$link"; done)
    for old in "$work"/set-*; do
        case "$used set-$2" in *"${old##*/}"*) ;; *) remove_set "$old" ;; esac
    done
    if [ ! -f "$new/ready" ]; then
        trap 'exit 1' HUP PIPE TERM
        trap '[ -z "$setup_group" ] || kill -s KILL -- "-$setup_group"; remove_set "$new"' EXIT
        remove_set "$new" && mkdir "$new" && cd "$new" && reply send || exit 1
        # tar states the cause first, and accepts an archive that ends between two files.
        why=$(tar -xof - 2>&1) || fail "cannot unpack the sent files: $(echo "$why" | grep -v 'time stamp' | head -n 1)"
        [ -f complete ] || fail "the copy of the sent files is incomplete"
        mkdir -p "files/$3" && cd files || exit 1
        [ -z "$5" ] || run_setup "$4" "$5"
        printf '%s' "$3" >../complete || exit 1
        find .. -type f -exec sync {} + 2>/dev/null &
        await $!
        mv ../complete ../ready || exit 1
        trap - EXIT
    fi
    ln -sfn "set-$2" "$work/program-$1"
}

# await PID: like `wait`, but shows the launcher that the host is alive, and exits if the launcher is gone.
await() {
    while kill -0 "$1" 2>/dev/null; do reply busy && sleep 0.2 || exit 1; done
    wait "$1"
}

# run_setup EXPORTS COMMAND
run_setup() {
    reply notice "running the setup command; its output goes to $dir/setup.log"
    (eval "$1" && exec setsid sh -e -c "$2") </dev/null >"$dir/setup.log" 2>&1 5>&- &
    setup_group=$!
    await "$setup_group"
    code=$? setup_group=
    [ "$code" != 0 ] || return 0
    tail -n 20 "$dir/setup.log" | cut -c 1-1000 | while IFS= read -r line; do reply notice "setup: $line"; done
    fail "the setup command exited with status $code; correct --setup, and run the command again"
}

# Prepares links for the move from $source to $destination. The rest of the directory $0 is going to be removed.
# shellcheck disable=SC2016 # The inner shell expands these variables.
link_resolver='for link; do
    target=$(readlink -f "$link") && [ -e "$target" ] || continue
    case $target/ in
    "$source"/*)
        case $(readlink "$link") in /*) ln -sfn "$destination${target#"$source"}" "$link" || exit ;; esac ;;
    "$0"/*)
        case $link in "$target"/*) continue ;; esac
        cp -al "$target" "$link.$$" && rm "$link" && mv "$link.$$" "$link" || exit ;;
    esac
done'

# move_output SET FROM TO: merges a directory into another one.
move_output() (
    [ -d "$2" ] || exit 0
    mkdir -p "$3" && source=$(readlink -f "$2") && destination=$(readlink -f "$3") || exit 1
    # The setup command may have linked both sets to one directory, or the new set to another disk.
    case $destination/ in "$source"/*) exit 0 ;; esac
    export source destination
    find "$source" -type l -exec sh -c "$link_resolver" "$(readlink -f "$1")" {} + &&
        { cp -alf "$source/." "$destination" 2>/dev/null || cp -af "$source/." "$destination"; } && rm -rf "$2"
)

# carry_output OLD NEW: gives a set all that the job has written to the path of its output, the newest files last. No
# file changes its path, so the rest of another output directory moves to `kept`.
carry_output() {
    old_path=$(cat "$1/ready" 2>/dev/null) new_path=$(cat "$2/ready") rest=
    case $old_path/ in
    /) ;;
    "$new_path"/*) move_output "$1" "$1/files/$old_path" "$2/files/$old_path" || return ;;
    *) rest=$(readlink -f "$1/files/$old_path") ;;
    esac
    case $new_path in "$old_path"/*) move_output "$1" "$1/files/$new_path" "$2/files/$new_path" || return ;; esac
    # A directory that is only linked to the set outlasts it.
    case $rest in "$(readlink -f "$1")"/*) move_output "$1" "$rest" "$(kept_dir "$1")/$old_path" || return ;; esac
    for other in "$1" "$work"/set-*; do
        [ "$other" = "$2" ] || keep_written "$other" -path "./$(as_pattern "$2/ready")/*"
    done
    # shellcheck disable=SC2012 # These names have only hexadecimal digits.
    for name in $(cd "$dir/kept" 2>/dev/null && ls -d -t -r "$(printf %.8s "$id")"-* 2>/dev/null); do
        move_output "$dir/kept/$name" "$dir/kept/$name/$new_path" "$2/files/$new_path" || return
    done
}

# Enters the program's working directory, if it has one. The output of the previous program moves there.
enter_work() {
    new=$(readlink "$(program_link job)") || return 0
    work=$dir/work/$id
    old=$(readlink "$work/current")
    cd "$work/$new/files" || fail "the sent files have been removed from $work"
    [ "$old" != "$new" ] || return 0
    [ -n "$old" ] || [ ! -d "$dir/data/db" ] || : >"$work/ran-at-home"
    if to=$(output_of "$work/$new"); then
        { mkdir -p "$to" && carry_output "$work/$old" "$work/$new"; } || fail "cannot move the output to $work/$new"
    elif [ -s "$work/$old/ready" ]; then
        return 0
    fi
    ln -sfn "$new" "$work/current" || exit 1
}

# Sends each argument as a reply, its name and its content. It omits contents whose hash is in $0.
# shellcheck disable=SC2016 # The inner shell expands these variables.
file_sender='export LC_ALL=C TZ=UTC
for file; do
    before=$(stat -L -c "%s %a %y" "$file") || exit
    size=${before%% *} heartbeat=
    if [ "$size" -gt 1000000000 ]; then
        while printf "\nstandin-run busy\n"; do sleep 1; done &
        heartbeat=$!
    fi
    hash=$(sha256sum <"$file")
    [ -z "$heartbeat" ] || { kill "$heartbeat"; wait; }
    [ -n "$hash" ] || exit
    printf "\nstandin-run file %s\n%s" "${#file} ${hash%% *} $before" "$file"
    case $0 in *"${hash%% *}"*) ;; *) head -c "$size" "$file" || exit ;; esac
    [ "$(stat -L -c "%s %a %y" "$file")" = "$before" ] || { echo "$file is still being written" >&2; exit 1; }
done'

# exchange_disks IDS: adds to the list of the disks that may hold output, and replies with the whole list.
exchange_disks() {
    lock && is_ours || return 0
    mkdir -p "$dir/work/$id" && cd "$dir/work/$id" || exit 1
    [ -s disk ] || cut -c 1-8 /proc/sys/kernel/random/uuid >disk || exit 1
    for disk in $1 $(cat disk); do
        grep -q -s -F -e "$disk" disks || printf ' %s' "$disk" >>disks || exit 1
    done
    sync disk disks 2>/dev/null
    reply "$(cat disks)"
}

# send_output KNOWN_HASHES
send_output() {
    if ! lock || ! is_ours; then
        ! has_ended || reply removed
        return 0
    fi
    reply disks "$(content "work/$id/disks")"
    reply disk "$(content "work/$id/disk")"
    other=$({
        for old in "$dir/work/$id"/set-*; do written "$old" -print; done
        find "$dir/kept/$(printf %.8s "$id")"-* -type f
    } 2>/dev/null | head -n 1)
    [ -z "$other" ] ||
        reply notice "files outside --output, such as $other, are not fetched; they outlast the job in $dir/kept"
    from=$(output_of "$dir/work/$id/current") && [ -e "$from" ] || return 0
    early=$HOME/$(cat "$dir/work/$id/current/ready")
    [ ! -e "$dir/work/$id/ran-at-home" ] || [ -z "$(ls -A "$early" 2>/dev/null)" ] ||
        reply notice "the job first ran without --output; the files that it wrote to $early stay there"
    cd "$from" || exit 1
    broken=$(find -L . -type l 2>/dev/null | head -n 1)
    [ -z "$broken" ] || reply notice "links that lead nowhere, such as $broken, are not fetched"
    { errors=$(LC_ALL=C find -L . -type f -exec sh -c "$file_sender" "known $1" {} + 2>&1 >&3) && return; } 3>&1
    # A link to a directory that contains it adds no files.
    [ -n "$errors" ] || exit 1
    errors=$(echo "$errors" | grep -v -e 'File system loop detected' -e 'Too many levels of symbolic links') || return 0
    fail "$errors"
}
