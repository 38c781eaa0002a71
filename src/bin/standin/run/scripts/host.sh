# shellcheck shell=sh
# The part of `standin run --hosts` that runs on a host. The launcher sends the functions of all scripts in this
# directory, followed by calls to them. docs/internals/launcher.md describes the files of a job.
#
# This script keeps the job's record and its mark. The launcher makes the decisions; a host only compares marks.

# The first newline ends anything that a login script has printed.
reply() { printf '\nstandin-run %s\n' "$*"; }

fail() {
    echo "$*" >&2
    exit 1
}

# enter BASE ID
enter() {
    unset CDPATH
    # A host that is still booting may lack the home directory. Before this reply, a failure counts as a refused login.
    cd || exit 1
    reply connected
    for tool in flock setsid; do
        command -v "$tool" >/dev/null || fail "$tool is not installed; it is part of util-linux"
    done
    case $1 in
    /*) base=$1 ;;
    *) base=$PWD/$1 ;;
    esac
    # Hosts may share a home directory.
    dir=$base/$(uname -n) id=$2
    check_owner
}

# Writes an empty line to the standard error each second, so that the launcher notices a dead connection.
send_heartbeats() {
    while kill -0 $$ 2>/dev/null && echo >&2; do sleep 1 2>/dev/null; done </dev/null >/dev/null &
    heartbeats=$!
    trap 'kill "$heartbeats" 2>/dev/null' EXIT
}

check_owner() {
    for path in "$base" "$dir"; do
        [ ! -e "$path" ] || [ -n "$(find "$path/." -prune -user "$(id -u)")" ] || fail "$path belongs to another user"
    done
}

# create_dir PATH: creates the job's directory, and this path in it.
create_dir() { (umask 077 && mkdir -p "$dir/$1") && check_owner && chmod 700 "$dir" || exit 1; }

content() { cat "$dir/$1" 2>/dev/null; }
size() { if [ -f "$dir/$1" ]; then echo $(($(wc -c <"$dir/$1"))); else echo 0; fi; }
is_locked() { [ -f "$dir/$1" ] && ! flock -n -s 7 7<"$dir/$1"; }
is_ours() { [ "$(content job | cut -d ' ' -f 1)" = "$id" ]; }
program() { content job | cut -d ' ' -f 3; }
has_program() { [ -n "$(ls -A "$dir/bin/$1" 2>/dev/null)" ]; }
record() { if is_released; then released_record; else content job; fi; }

# replace FILE TEXT
replace() {
    (umask 077 && printf '%s\n' "$2" >"$dir/$1.new") && { sync "$dir/$1.new" 2>/dev/null || :; } &&
        mv "$dir/$1.new" "$dir/$1" || exit 1
}

# Prints the run to which the logs and the status belong, also after the job's removal. Fails for those of another job.
held_run() {
    for file in job removed; do
        read -r held _ _ word _ 2>/dev/null <"$dir/$file" || continue
        [ "$held" = "$id" ] || return 1
        if [ -n "$word" ]; then echo "${word#run=}"; else released_run resumes; fi
        return
    done
    return 1
}

# Marks have a fixed width, so they compare as text.
highest() { printf '%s\n' "$@" | LC_ALL=C sort | tail -n 1; }
own_mark() { content marks | sed -n "s/^$id=//p"; }
mark() { highest "$(own_mark)" "$(released_mark)"; }

# admit MARK: takes the lock until the shell exits, and exits with status 113 if the host has a higher mark. Only a
# roll's requests name a roll, so the others are compared without that part.
admit() {
    [ -d "$dir" ] || create_dir .
    exec 8>>"$dir/control"
    flock 8 || fail "cannot lock $dir/control"
    [ "$(highest "$(printf "%.${#1}s" "$(mark)")" "$1")" = "$1" ] || exit 113
}

# raise MARK: follows `admit`. The host remembers the marks of its last 32 jobs.
raise() {
    raised=$(highest "$(mark)" "$1")
    [ "$raised" != "$(own_mark)" ] || return 0
    replace marks "$(content marks | grep -v "^$id=" | tail -n 31 && echo "$id=$raised")"
    released_announce "$raised"
}

# announce MARK: begins a resume. From then on, no earlier launcher removes the job, but one may have done so already.
announce() { if is_ours; then raise "$1" && stop TERM; else reply absent; fi; }

# Replies with the name and the client address of each other job that is running on this host.
neighbours() {
    for other in "${base%/*}"/*/"${dir##*/}"; do
        [ "$other" != "$dir" ] || continue
        name=${other%/*}
        ! (dir=$other && is_running) || reply neighbour "${name##*/}" "$(dir=$other && client_address)"
    done
}

client_address() { content data/standin-job.json | sed 's/.*"clients":"\([^"]*\)".*/\1/'; }

# Replies with the host name and the record of each idle job with data that is stored beside this host's directory.
siblings() {
    for dir in "$base"/*; do
        [ ! -f "$dir/job" ] || [ ! -d "$dir/data" ] || is_running || reply sibling "${dir##*/}" "$(record)"
    done
}

# locate PREFIX: replies with the name of each job beside this one whose id starts with the prefix.
locate() {
    for other in "${base%/*}"/*/"${dir##*/}"; do
        name=${other%/*}
        for file in job removed; do
            ! grep -q -s "^$1" "$other/$file" || reply "$file" "$(cut -d ' ' -f 1 "$other/$file")" "${name##*/}"
        done
    done
}

# Describes whichever job the host holds, and sets `id` to that job's.
inspect() {
    reply address "$(echo "${SSH_CONNECTION-}" | cut -d ' ' -f 3)"
    reply machine "$(cat /proc/sys/kernel/random/boot_id 2>/dev/null)" "$dir"
    reply platform "$(uname -sm)"
    neighbours 2>/dev/null | head -n 16
    reply sockets "$(sed -n 's/^ *[0-9]*: \([0-9A-F:]*\) .*/\1/p' /proc/net/udp /proc/net/udp6 2>/dev/null |
        head -n 256 | tr '\n' ' ')"
    id=$(content job | cut -d ' ' -f 1)
    reply marks "$({ content marks && released_marks; [ -z "$id" ] || echo "$id=$(mark)"; } | tr '\n' ' ')"
    # The process is tested first. It records its exit before it counts as ended.
    ! is_running || reply running
    [ ! -e "$dir/stopped" ] || reply stopped
    reply status "$(exit_status)"
    if [ -z "$id" ]; then
        reply removed "$(content removed)"
        (siblings) 2>/dev/null | head -n 16
        return
    fi
    reply job "$(record)"
    reply token "$(content token)"
    reply numbers "$(content numbers)"
    reply outcome "$(content data/standin-outcome)"
    reply exits "$(summarize_exits '')"
    reply crashes "$(summarize_exits crash)"
    reply stderr "$(size stderr)"
    [ ! -e "$dir/data/standin-cluster" ] || reply cluster "$(content data/standin-cluster)"
    [ ! -e "$dir/previous" ] || reply trial
    ! is_held || reply held
    [ ! -d "$dir/rescue" ] || reply rescue
    { has_program "$(program)" && [ -s "$dir/token" ] && [ -e "$dir/settings.toml" ]; } || reply incomplete
    ! is_whole_set "$(program_link job)" || reply work
    # `vacate` removes the lock file, but not the directories of the store.
    [ -z "$(ls -d "$dir/data/lock" "$dir"/data/*/ 2>/dev/null)" ] || reply data
}

# store TOKEN SETTINGS NUMBERS NUMBER NAME [UPLOAD]: adds a program to the job, and restores the files that it needs.
store() {
    replace numbers "$3"
    [ -s "$dir/token" ] || replace token "$1"
    [ -e "$dir/settings.toml" ] || replace settings.toml "$2"
    [ -n "${6-}" ] || return 0
    # A dead connection may still have the upload open for writing, so that file could not be executed.
    cd "$dir" && cp "$(upload_path "$6")" program.new && chmod 700 program.new &&
        { sync program.new 2>/dev/null || :; } && rm -rf "bin/$4" && mkdir -p "bin/$4" &&
        mv program.new "bin/$4/$5" && rm -f "$(upload_path "$6")" || exit 1
}

replay_notice='standin: the standard output starts with lines from before this resume'

# begin RUN RECORD OUTPUT DATA ARGUMENT...: replaces the host's run, unless it has this one. OUTPUT says what becomes of
# the earlier standard output, and DATA of the data directory. The other arguments are those of `store`.
begin() {
    [ ! -e "$dir/job" ] || is_ours || fail "another run has just installed a job with this name"
    cd "$dir" || exit 1
    if is_ours; then
        [ "$(held_run)" != "$1" ] || return 0
        vacate
        rotate_logs "$3"
        [ "$4" = keep ] || set_data_aside
    else
        rm -rf bin data token settings.toml stdout stderr stdout.old stderr.old removed || exit 1
    fi
    remove_boot_entry
    # The records of `standin map` may belong to another list.
    rm -f status running exits previous trial data/standin-outcome data/standin-map/results || exit 1
    run=$1 line=$2
    shift 4
    store "$@"
    replace job "$line"
    released_retire "$run"
    remove_other_programs
    rm -f stopped
}

# rotate_logs replay|move|move-unseen
rotate_logs() {
    [ ! -e stderr ] || mv stderr stderr.old || exit 1
    [ -s stdout ] || return 0
    if [ "$1" = replay ]; then echo "$replay_notice" >stderr && return; fi
    mv stdout stdout.old || exit 1
    [ "$1" = move ] ||
        echo "standin: the standard output from before this resume, which you may have missed, is in $dir/stdout.old" \
            >stderr
}

set_data_aside() {
    [ -d "$dir/data" ] || return 0
    kept=$(kept_dir rescue)
    mkdir -p "$kept" && mv "$dir/data" "$kept/" || exit 1
    reply notice "its data from before the rescue stays in $kept"
}

remove_other_programs() {
    for path in "$dir"/bin/*; do
        [ "$path" = "$dir/bin/$(program)" ] || rm -rf "$path"
    done
}

# Gives the job another name, so that a new job can have this one.
set_aside() {
    is_ours || return 0
    ! is_running || fail "another command has resumed the job"
    remove_boot_entry
    aside=$base-$(printf %.8s "$id")
    (base=$aside && umask 077 && mkdir -p "$base" && check_owner) || exit 1
    mv "$dir" "$aside/" && mkdir -m 700 "$dir" || exit 1
    for shared in marks ended vacated; do
        [ ! -e "$aside/${dir##*/}/$shared" ] || cp "$aside/${dir##*/}/$shared" "$dir/" || exit 1
    done
    [ ! -e "$aside/${dir##*/}/kept" ] || mv "$aside/${dir##*/}/kept" "$dir/" || exit 1
    reply "${aside##*/}"
}

# move_from BASE: takes the job from another base directory. The copy gets its name only when it is complete.
move_from() {
    case $1 in
    /*) old=$1/${dir##*/} ;;
    *) old=$PWD/$1/${dir##*/} ;;
    esac
    [ ! -e "$dir/job" ] || return 0
    destination=$dir dir=$old
    is_ours || return 0
    exec 8>>"$old/control"
    flock 8 || fail "cannot lock $old/control"
    is_ours || return 0
    ! is_running || fail "the job is running in $old; run its previous command with --stop"
    require_unused_data
    remove_boot_entry
    dir=$destination
    create_dir .
    reply notice "moving the job from $old to $dir"
    # A setup may have mounted something in a set. Without sets, the host need not have GNU coreutils.
    local_only=
    [ ! -d "$old/work/$id/current" ] || local_only=--one-file-system
    rm -rf "$dir.new" || exit 1
    # A setup may have written absolute paths, so it runs again, as after a reboot.
    {
        cp -a ${local_only:+"$local_only"} "$old" "$dir.new" && rm -f "$dir.new"/work/*/set-*/booted &&
            { sync -f "$dir.new" 2>/dev/null || sync; }
    } &
    await $! || { rm -rf "$dir.new"; exit 1; }
    # An earlier job with this name may have left files there.
    { rmdir "$dir" 2>/dev/null || mv "$dir" "$dir.$$"; } && mv "$dir.new" "$dir" || exit 1
    sync -f "$dir" 2>/dev/null || sync
    rm -f "$old/job"
    rm -rf ${local_only:+"$local_only"} "$old" 2>/dev/null || :
}

has_attempts() { [ -e "$1" ]; }

# keep_only_copies [--delivered]: a command of `standin map` may have moved an input into the data directory.
keep_only_copies() {
    { has_attempts "$dir"/data/standin-map/scratch/*/inputs && has_program "$(program)"; } || return 0
    notices=$(exec "$dir/bin/$(program)"/* map-keep "$@" "$dir/data") || exit 1
    [ -z "$notices" ] || printf '%s\n' "$notices" | while read -r notice; do reply kept "$notice"; done
}

# discard [MARK [--delivered]]: removes the job, except for its logs, its status and its record. Without a mark, the job
# may continue on other hosts.
discard() {
    stop KILL
    ! is_ours || keep_only_copies ${2+"$2"}
    # This makes room for the mark on a full disk. A launcher can send the program again.
    ! is_ours || rm -rf "${dir:?}/bin" "$dir/settings.toml" "$dir/status.new"
    [ -z "${1-}" ] || raise "$1"
    is_ours || { remove_work "$dir/work/$id" && return; }
    remove_boot_entry
    kib=$(du -sk "$dir/data" 2>/dev/null | cut -f 1)
    reply deleted "${kib:-0}" "$dir"
    ! has_output || reply output
    [ ! -e "$dir/status" ] || replace status "$(exit_status)"
    replace removed "$(record)"
    released_remove "${1-}"
    cd "$dir" && rm -rf job token data numbers previous trial relay rescue && remove_files
}

# switch RECORD: makes a stored program the job's, on trial. After an unfinished trial, `previous` stays as it is.
switch() {
    is_ours || fail "the job was removed or replaced"
    number=$(echo "$1" | cut -d ' ' -f 3)
    [ "$(program)" != "$number" ] || return 0
    has_program "$number" || fail "the copy of the program has been removed"
    vacate
    [ -e "$dir/previous" ] || replace previous "$(content job)"
    replace job "$1"
}

# Ends a trial, and keeps the new program.
confirm() { ! is_ours || { rm -f "$dir/previous" && remove_other_programs; }; }

# Ends a trial, and restores the previous program.
revert() {
    { is_ours && [ -e "$dir/previous" ]; } || fail "the host has no previous program"
    vacate
    mv "$dir/previous" "$dir/job"
}

# hold_trial MARK: leaves the exits of the process to a roll. Each line of the input renews that for 15 seconds.
hold_trial() {
    while read -r _; do
        (admit "$1" && replace trial $(($(date +%s) + 15))) || exit
        reply held
    done
    (admit "$1" && { [ ! -e "$dir/trial" ] || replace trial 0; })
}

# Ends the roll's part in the restarts of this host.
release_trial() { rm -f "$dir/trial"; }
