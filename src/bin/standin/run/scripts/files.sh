# shellcheck shell=sh disable=SC2154 # `enter` in host.sh sets `dir` and `id`.
# The part of `--send`, `--setup` and `--output` that runs on a host. It adds these files to those of host.sh:
#   work/ID/set-DIGEST/files/   a working directory, for one version of the sent files and the setup command
#   work/ID/set-DIGEST/ready    written after the setup
#   work/ID/set-DIGEST/booted   identifies the boot in which the setup, or else the boot setup, has last run
#   work/ID/archive-DIGEST      the sent files, while a reboot would make the setup run again
#   work/ID/setup-group         the process group of the setup that is running
#   work/ID/last-setup          a link to the set whose setup was started last; a repeated set gets a + after its name
#   work/ID/carried-DIGEST      the lists `carried` of the earlier sets with that digest
#   work/ID/program-HASH        a link to the set of the program whose fingerprint starts with HASH
#   work/ID/program-HASH.output the relative path of that program's output directory, if any
#   work/ID/program-HASH.call   the arguments of `prepare_set` for that program
#   work/ID/current             a link to the set that holds the files that the job has written (see carry.sh)
#   work/ID/output              the path of the last output directory that a program of the job had
#   work/ID/disk, disks         the random id of this copy of the job's directory, and the ids of all known copies
#   work/ID/ran-at-home         exists if the job had data before it got a working directory
#   kept/ID-RANDOM/             the other files that jobs have written to a working directory; never deleted
#   setup.log                   the output of the last setup command

# program_link FILE: the link for the program that this file names.
program_link() { echo "$dir/work/$id/program-$(content "$1" | cut -d ' ' -f 2 | cut -d . -f 1)"; }

# Fails if the job has no output directory.
output_dir() { path=$(content "work/$id/output") && [ -n "$path" ] && printf %s "$dir/work/$id/current/files/$path"; }

has_output() { from=$(output_dir) && [ -n "$(ls -A "$from" 2>/dev/null)" ]; }

is_whole_set() { [ -f "$1/ready" ] && [ -d "$1/files" ]; }

# kept_dir JOB_ID: prints a new name for a directory of kept files.
kept_dir() { printf '%s/kept/%.8s-%.8s' "$dir" "$1" "$(cat /proc/sys/kernel/random/uuid)"; }

# abandon_sets SET...: keeps what a deletion has left of them. The output counts as lost, as with a replaced disk.
abandon_sets() {
    kept=$(kept_dir "$id")
    rm -f "$work/disk" || exit 1
    for old; do
        [ -d "$old" ] || continue
        mkdir -p "$kept" && mv "$old" "$kept/" || exit 1
    done
    [ ! -d "$kept" ] || reply notice "the rest of its working directory is in $kept"
}

# Does nothing if the program's set or the current one is whole, or if another command is sending files.
abandon_work() {
    work=$dir/work/$id
    if ! is_ours || is_running; then return 0; fi
    (umask 077 && mkdir -p "$work") || exit 1
    exec 5>>"$work/lock"
    ! flock -n 5 || is_whole_set "$(program_link job)" || is_whole_set "$work/current" || abandon_sets "$work"/set-*
}

# remove_set SET: the current set takes the job's output with it.
# shellcheck disable=SC2034 # carry.sh reads these variables.
remove_set() {
    output='' old_output=''
    make_writable "$1"
    if [ "$(readlink "${1%/*}/current")" = "${1##*/}" ]; then
        output=$(cat "${1%/*}/output" 2>/dev/null)
    else
        delete_copies "$1"
    fi
    # shellcheck disable=SC2016 # The inner shell expands this variable.
    keep_files "$1" '! is_output "$f"'
    # A setup may have mounted something there.
    rm -f "$1/ready" && rm -rf --one-file-system "$1"
}

# remove_work DIRECTORY
remove_work() {
    for old in "$1"/set-*; do [ ! -d "$old" ] || remove_set "$old"; done
    # Without sets, the host need not have GNU coreutils.
    [ -d "$old" ] || rm -rf "$1"
}

remove_files() {
    for job_work in "$dir"/work/*; do remove_work "$job_work"; done
    rmdir "$dir/work" 2>/dev/null || :
}

has_run_in_this_boot() { [ "$(cat "$1/booted" 2>/dev/null)" = "$(boot_stamp)" ]; }

# set_name DIGEST COMMAND BOOT_COMMAND: a setup may install or mount things outside its set, so only the one that was
# started last is valid, and only until a reboot. Any other runs again in a new set, because it may not be repeatable in
# its old one. With a boot command, a reboot repeats only that.
set_name() {
    name=set-$1 last=$(readlink "$work/last-setup")
    if [ -n "$2" ] && [ -n "$last" ]; then
        while [ -e "$work/$name" ]; do name=$name+; done
        if [ "${last%%+*}" = "set-$1" ]; then
            [ -z "$3" ] && [ -f "$work/$last/ready" ] && ! has_run_in_this_boot "$work/$last" || name=$last
        fi
    fi
    echo "$name"
}

# receive_files MARK EXPORTS CALL UPLOAD SIZE: CALL has the arguments of `prepare_set`, quoted for the shell.
receive_files() {
    check_tools
    work=$dir/work/$id request=$1 exports=$2 call=$3 upload_digest=$4 upload_size=$5
    eval "set -- $call"
    if [ ! -f "$work/$(set_name "$2" "$4" "$5")/ready" ] && [ ! -f "$work/archive-$2" ]; then
        (admit "$request") || exit
        receive "$upload_digest" "$upload_size"
        mv "$upload" "$work/archive-$2" || exit 1
    fi
    prepare_set "$@"
    printf '%s' "$call" >"$work/program-$1.call"
}

# refresh_work MARK EXPORTS: repeats the setup of the host's program if it is no longer valid.
refresh_work() {
    work=$dir/work/$id request=$1 exports=$2
    call=$(cat "$(program_link job).call" 2>/dev/null) && ! is_running || return 0
    eval "prepare_set $call"
}

# prepare_set HASH DIGEST OUTPUT COMMAND BOOT_COMMAND
prepare_set() {
    setup_group=
    exec 5>>"$work/lock"
    flock -n 5 || reply notice "waiting for the setup of another command or connection"
    until flock -n 5; do reply busy && sleep 1 || exit 1; done
    (admit "$request") || exit
    [ ! -L "$work/current" ] || is_whole_set "$work/current" || abandon_sets "$work/$(readlink "$work/current")"
    new=$work/$(set_name "$2" "$4" "$5")
    # A repeated setup creates the same links, behind which the job's files may still be.
    for list in "$work/set-$2"*/carried; do
        [ -f "$new/ready" ] || [ ! -f "$list" ] || cat "$list" >>"$work/carried-$2" || exit 1
    done
    used=$(for link in "$work/current" "$(program_link job)" "$(program_link previous)"; do readlink "$link"; done)
    for old in "$work"/set-*; do
        [ "$old" = "$new" ] || echo "$used" | grep -q -x -F -e "${old##*/}" || (remove_set "$old") ||
            reply notice "cannot remove $old"
    done
    for old in "$work"/archive-*; do
        echo "$used set-$2" | grep -q -F -e "set-${old##*/archive-}" || rm -f "$old"
    done
    # A setup may be slow, or unable to run twice, so it continues without its connection.
    trap : HUP PIPE
    trap 'exit 1' TERM
    trap '[ -z "$setup_group" ] || kill -s KILL -- "-$setup_group"; [ -f "$new/ready" ] || remove_set "$new"' EXIT
    if [ ! -f "$new/ready" ]; then
        [ -f "$work/archive-$2" ] || fail "the setup must run again, but the sent files are gone; use --resume"
        create_set "$@"
    elif [ -n "$5" ] && ! has_run_in_this_boot "$new"; then
        cd "$new/files" && run_setup --boot-setup "$5" && boot_stamp >../booted || exit 1
    fi
    if [ -z "$4" ] || [ -n "$5" ]; then rm -f "$work/archive-$2"; fi
    printf '%s' "$3" >"$work/program-$1.output" && ln -sfn "${new##*/}" "$work/program-$1" || exit 1
}

# Has the arguments of `prepare_set`.
create_set() {
    remove_set "$new" && mkdir "$new" && cd "$new" || exit 1
    # tar states the cause first, and accepts an archive that ends between two files.
    if ! why=$(tar -xof "$work/archive-$2" 2>&1) || [ ! -f complete ]; then
        rm -f "$work/archive-$2"
        fail "cannot unpack the sent files: $(echo "${why:-they are incomplete}" | grep -v 'time stamp' | head -n 1)"
    fi
    mkdir -p "files/$3" && cd files && touch ../started || exit 1
    [ -z "$4" ] || { ln -sfn "${new##*/}" "$work/last-setup" && run_setup --setup "$4"; } || exit 1
    [ -z "$5" ] || run_setup --boot-setup "$5"
    boot_stamp >../booted && write_manifest && touch ../complete || exit 1
    find .. -type f -exec sync {} + 2>/dev/null &
    await $!
    mv ../complete ../ready || exit 1
}

# await PID: like `wait`, but shows the launcher that the host is making progress.
await() {
    while kill -0 "$1" 2>/dev/null; do
        reply busy
        sleep 0.2
    done
    wait "$1"
}

cancel_setup() { ! is_locked "work/$id/lock" || kill -s KILL -- "-$(content "work/$id/setup-group")" 2>/dev/null || :; }

# run_setup OPTION COMMAND
run_setup() {
    what=$(echo "${1#--}" | tr - ' ')
    reply notice "running the $what command; its output goes to $dir/setup.log"
    (eval "$exports" && exec setsid sh -e -c "$2") </dev/null >"$dir/setup.log" 2>&1 5>&- &
    setup_group=$!
    echo "$setup_group" >"$work/setup-group"
    await "$setup_group"
    code=$? setup_group=
    rm -f "$work/setup-group"
    [ "$code" != 0 ] || return 0
    tail -n 20 "$dir/setup.log" | cut -c 1-1000 | while IFS= read -r line; do reply notice "setup: $line"; done
    fail "the $what command exited with status $code; correct $1, and run the command again"
}

# Enters the program's working directory, and moves the job's files there. A program without one stays in the job's
# directory, unless the job has started in the home directory.
enter_work() {
    work=$dir/work/$id
    old=$(readlink "$work/current")
    if ! new=$(readlink "$(program_link job)"); then
        [ -n "$old" ] && [ ! -e "$work/ran-at-home" ] || return 0
        new=$old
    fi
    cd "$work/$new/files" || fail "the sent files have been removed from $work"
    [ -n "$old" ] || [ ! -d "$dir/data/db" ] || : >"$work/ran-at-home"
    old_output=$(content "work/$id/output") output=$(cat "$(program_link job).output" 2>/dev/null)
    if [ "$old" != "$new" ]; then
        [ -z "$old" ] || [ ! -f "$work/$old/ready" ] || why=$(carry_files "$work/$old" "$work/$new" 2>&1) ||
            fail "cannot move the job's files to $work/$new: $(echo "$why" | head -n 1)"
        [ -z "$old" ] || dropped_links "$work/$old" "$work/$new" 2>/dev/null | head -n 10 >>"$dir/stderr"
        ln -sfn "$new" "$work/current" || exit 1
    fi
    for other in "$work"/set-*; do [ "$other" = "$work/$new" ] || delete_copies "$other"; done
    [ -z "$output" ] || mkdir -p "./$output" || exit 1
    select_output "$output"
}

# select_output PATH: sets the directory that is fetched, and then deleted with the job. An empty path changes nothing.
select_output() {
    work=$dir/work/$id
    [ -z "$1" ] || [ "$1" = "$(content "work/$id/output")" ] ||
        { mkdir -p "$work" && printf '%s' "$1" >"$work/output.new" && mv "$work/output.new" "$work/output"; } || exit 1
}

# Sends each argument as a reply, its name and its content. $0 has a word HASH=BYTES for each content whose start the
# launcher has already.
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
    case $0 in *"${hash%% *}="*) known=${0#*"${hash%% *}="} known=${known%% *} ;; *) known=0 ;; esac
    if [ "$known" = 0 ]; then
        head -c "$size" "$file" || exit
    elif [ "$known" -lt "$size" ]; then
        tail -c +$((known + 1)) "$file" | head -c $((size - known)) || exit
    fi
    [ "$(stat -L -c "%s %a %y" "$file")" = "$before" ] || { echo "$file is still being written" >&2; exit 1; }
done'

# name_disk DIRECTORY
name_disk() { [ -s "$1/disk" ] || cut -c 1-8 /proc/sys/kernel/random/uuid >"$1/disk" || exit 1; }

# exchange_disks IDS: adds to the list of the disks that may hold output, and replies with the whole list.
exchange_disks() {
    is_ours || return 0
    mkdir -p "$dir/work/$id" && cd "$dir/work/$id" || exit 1
    name_disk .
    for disk in $1 $(cat disk); do
        grep -q -s -F -e "$disk" disks || printf ' %s' "$disk" >>disks || exit 1
    done
    sync disk disks 2>/dev/null
    reply "$(cat disks)"
}

# Names one of the job's files outside the output, and one that the setup or a sent file has displaced from it.
# shellcheck disable=SC2016,SC2034 # The inner shell expands the script, and carry.sh reads the variables.
report_other_files() {
    output=$(content "work/$id/output") old_output='' current=$(readlink "$dir/work/$id/current")
    classify='for f; do
        is_in_set "$f" || continue
        if is_output "$f"; then printf "%s\n" "$kind $f"; else printf "%s\n" "other $f"; fi
    done'
    {
        for old in "$dir/work/$id"/set-*; do
            if [ "${old##*/}" = "$current" ]; then kind=fetched; else kind=displaced; fi
            job_files "$old" | for_names "$old/files" "kind=$kind; $classify"
        done
        for old in "$dir/kept/$(printf %.8s "$id")"-*; do
            (cd "$old" && find . -type f -print0) | for_names "$old" "kind=displaced; $classify"
        done
    } 2>/dev/null | sort -u -k 1,1 | while read -r kind name; do
        case $kind in
        other) what="files outside --output" ;;
        displaced) what="output files that a later --setup or --send has replaced" ;;
        *) continue ;;
        esac
        reply elsewhere
        reply notice "$what, such as $name, are not fetched; they outlast the job in $dir/kept"
    done
}

# send_output KNOWN_CONTENTS [OUTPUT]: OUTPUT replaces the directory with which the job has run.
send_output() {
    if ! is_ours; then
        ! held_run >/dev/null || reply removed
        return 0
    fi
    reply disks "$(content "work/$id/disks")"
    # A working directory that was deleted under the running process counts as a lost disk.
    if [ ! -L "$dir/work/$id/current" ] || is_whole_set "$dir/work/$id/current"; then
        reply disk "$(content "work/$id/disk")"
    fi
    select_output "${2-}"
    report_other_files
    from=$(output_dir) || return 0
    early=$HOME/$output
    if { [ -e "$work/ran-at-home" ] || [ ! -L "$work/current" ]; } && [ -n "$(ls -A "$early" 2>/dev/null)" ]; then
        reply elsewhere
        reply notice "the job first ran without --output; the files that it wrote to $early stay there"
    fi
    [ -e "$from" ] || return 0
    cd "$from" || exit 1
    broken=$(find -L . -type l 2>/dev/null | head -n 1)
    [ -z "$broken" ] || reply notice "links that lead nowhere, such as $broken, are not fetched"
    set -- -type f ! -name '.standin-partial-*' -exec sh -c "$file_sender" "known $1" {} +
    { errors=$(LC_ALL=C find -L . "$@" 2>&1 >&3) && return; } 3>&1
    # A link to a directory that contains it adds no files.
    [ -n "$errors" ] || exit 1
    errors=$(echo "$errors" | grep -v -e 'File system loop detected' -e 'Too many levels of symbolic links') || return 0
    fail "$errors"
}
