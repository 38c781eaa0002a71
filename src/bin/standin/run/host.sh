# shellcheck shell=sh
# The part of `standin run --hosts` that runs on a host. The launcher sends these functions, followed by calls to them.
#
# A job's directory on a host contains:
#   job              the job's id, its fingerprint and its program's number; it is written last
#   token, settings.toml, bin/NUMBER/, data/, stdout, stderr
#   origin           the job's id, and what its results depend on
#   started          the job's id, a hash of the process's variables, and its contacts
#   reported         exists if a launcher has delivered the output of the finished job, and has kept the job; contains
#                    the job's id and that launcher's exit status
#   resumes          the job's id, and the number of the last resume in which this host has taken part
#   announced        the job's id, and the number of the last resume that has begun, even if it has not got that far
#   numbers          the number of each program file that the job has had
#   previous         the earlier content of `job`, while a roll has not accepted the new program
#   draining         exists if a roll drains the process, which must be restarted afterwards
#   rolling, trial   locked while a command rolls the job, and while it rolls this host
#   pid              the process group of the program
#   running          locked while the program runs
#   status           the program's exit status, and whether it has ever started a peer
#   followed         exists if a launcher has written the whole standard output of the last process
#   stopped          exists if the program must not be restarted until a new launcher resumes the job
#   ended            the ids of recent jobs that have been removed
#   vacated          those among them that hosts which were not listed may still hold
#   control          locked while a launcher changes any of these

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
    dir=$base/$(uname -n) id=$2 known_resume=''
    check_owner
}

check_owner() {
    for path in "$base" "$dir"; do
        [ ! -e "$path" ] || [ -n "$(find "$path/." -prune -user "$(id -u)")" ] || fail "$path belongs to another user"
    done
}

lock() {
    [ -d "$dir" ] || return 1
    exec 8>>"$dir/control"
    flock 8 || fail "cannot lock $dir/control"
    [ -n "$known_resume" ] && is_ours || return 0
    if [ "$(number announced)" -gt "$known_resume" ] || [ "$(number resumes)" -gt "$known_resume" ]; then
        reply resumed since "$known_resume"
        exit 0
    fi
}

# unless_resumed NUMBER FUNCTION...: the function ends when it takes the lock, if a later resume has begun.
unless_resumed() {
    known_resume=$1
    shift
    "$@"
}

# Lets `unless_resumed` decide without changing anything.
check_resumes() { lock || :; }

content() { cat "$dir/$1" 2>/dev/null; }
number() { content "$1" | sed -n "s/^$id //p" | grep . || echo 0; }
size() { if [ -f "$dir/$1" ]; then echo $(($(wc -c <"$dir/$1"))); else echo 0; fi; }
is_locked() { [ -f "$dir/$1" ] && ! flock -n -s 7 7<"$dir/$1"; }
is_running() { [ ! -e "$dir/status" ] && is_locked running; }
is_ours() { [ "$(content job | cut -d ' ' -f 1)" = "$id" ]; }
program() { content job | cut -d ' ' -f 3; }
has_program() { [ -n "$(ls -A "$dir/bin/$1" 2>/dev/null)" ]; }
has_ended() { content ended | grep -q -x -F -e "$id"; }

# A wrapper such as `timeout` puts the peer in another process group, which gets no signal.
require_unused_data() {
    [ ! -f "$dir/data/lock" ] || flock -w 10 -s 7 7<"$dir/data/lock" ||
        fail "a process outside the job's process group still uses $dir/data; kill it first"
}

# describe FILE: replies with the file if it is about the current job. An earlier release leaves the file behind.
describe() {
    line=$(content "$1")
    [ "${line%% *}" != "$(content job | cut -d ' ' -f 1)" ] || reply "$1" "${line#* }"
}

# Replies with the name and the client address of each other job that is running on this host.
neighbours() {
    for other in "${base%/*}"/*/"${dir##*/}"; do
        [ "$other" != "$dir" ] || continue
        name=${other%/*}
        [ ! -f "$other/running" ] || [ -e "$other/status" ] || flock -n -s 7 7<"$other/running" ||
            reply neighbour "${name##*/}" "$(sed 's/.*"clients":"\([^"]*\)".*/\1/' "$other/data/standin-job.json")"
    done
}

# Replies with the host name, id and fingerprint of each idle job with data that is stored beside this host's directory.
siblings() {
    for dir in "$base"/*; do
        [ ! -f "$dir/job" ] || [ ! -d "$dir/data" ] || is_running ||
            reply sibling "${dir##*/}" "$(content job | cut -d ' ' -f 1,2)"
    done
}

inspect() {
    reply address "$(echo "${SSH_CONNECTION-}" | cut -d ' ' -f 3)"
    reply machine "$(cat /proc/sys/kernel/random/boot_id 2>/dev/null)" "$dir"
    reply ended "$(content ended | tr '\n' ' ')"
    reply vacated "$(content vacated | tr '\n' ' ')"
    neighbours 2>/dev/null | head -n 16
    reply last-resume "$(content resumes)"
    [ -f "$dir/job" ] || { (siblings) 2>/dev/null | head -n 16 && return; }
    reply job "$(content job | cut -d ' ' -f 1,2)" "$(content token)"
    reply program "$(program)"
    reply numbers "$(content numbers)"
    [ ! -e "$dir/previous" ] || reply trial
    { has_program "$(program)" && [ -s "$dir/token" ] && [ -e "$dir/settings.toml" ]; } || reply incomplete
    link=$(program_link job "$(content job | cut -d ' ' -f 1)")
    ! is_whole_set "$link" || reply work
    ! has_later_setup "$link" || reply later-setup
    ! is_locked rolling || reply rolling
    for file in origin started reported resumes announced; do describe "$file"; done
    # `vacate` removes the lock file, but not the directories of the store.
    [ -z "$(ls -d "$dir/data/lock" "$dir"/data/*/ 2>/dev/null)" ] || reply data
    reply stderr "$(size stderr)"
    ! is_running || reply running
    [ ! -e "$dir/stopped" ] || reply stopped
    [ ! -e "$dir/status" ] || reply status "$(exit_status)"
}

# Prints the status, followed by the outcome that the process has recorded. A process that a roll has drained is treated
# like one that has vanished, so any launcher restarts it.
exit_status() {
    [ -e "$dir/status" ] || return 0
    [ ! -e "$dir/draining" ] || [ "$(content status)" != "75 true" ] || return 0
    echo "$(content status) $(content data/standin-outcome)"
}

# is_final STATUS: whether the process has ended its part in the job. A task's `exit(0)` has not.
is_final() {
    case $1 in
    "0 true running" | "0 true unbound") return 1 ;;
    "0 true "* | "70 true "* | "75 true "* | *" failed" | *" cancelled" | *" repeated") return 0 ;;
    *" finished") [ "${1%% *}" -le 128 ] || [ "${1%% *}" -gt 192 ] ;;
    *) return 1 ;;
    esac
}

probe() { ! is_locked data/lock || reply peer; }

# receive SIZE: the input is a line with the token, and then the program. Sets `token` and `upload`.
receive() {
    umask 077
    mkdir -p "$dir" && check_owner && chmod 700 "$dir" || exit 1
    upload=$dir/upload.$$
    trap 'rm -f "$upload"' EXIT
    read -r token && cat >"$upload" && chmod 700 "$upload" || exit 1
    [ "$(size "upload.$$")" = "$1" ] || fail "the copy of the program is incomplete"
}

# install FINGERPRINT NUMBER NUMBERS SETTINGS NAME SIZE ORIGIN
install() {
    receive "$6"
    lock
    ! is_ours || return 0
    ! has_ended || return 0
    [ ! -e "$dir/job" ] || fail "another run has just installed a job with this name"
    cd "$dir" && rm -rf bin data token running status stopped previous draining stdout stderr stdout.old stderr.old &&
        rm -f started reported resumes announced && echo "$id $7" >origin &&
        mkdir -p "bin/$2" && mv "$upload" "bin/$2/$5" && printf '%s' "$4" >settings.toml &&
        printf '%s\n' "$token" >token && echo "$3" >numbers && echo "$id $1 $2" >job.new &&
        { sync job.new token numbers settings.toml "bin/$2/$5" 2>/dev/null || :; } && mv job.new job
}

replay_notice='standin: the standard output starts with lines from before this resume'

# Allows a stopped job to start again. `stopped` is removed last, so that an interrupted call can be repeated.
resume() {
    lock && is_ours && [ -e "$dir/stopped" ] || return 0
    is_running || reset_process
    rm -f "$dir/reported" "$dir/stopped"
}

reset_process() {
    # Finished tasks will not print again, so output that nobody has seen stays, unless it has an outdated result.
    logs=stderr
    [ ! -e "$dir/followed" ] || logs="stdout stderr"
    case $(content data/standin-outcome) in finished | repeated) logs="stdout stderr" ;; esac
    [ "$(exit_status)" != "0 true returned" ] || logs="stdout stderr"
    for log in $logs; do
        [ ! -e "$dir/$log" ] || mv "$dir/$log" "$dir/$log.old" || exit 1
    done
    rm -f "$dir/status" "$dir/running" || exit 1
    [ "$logs" = stderr ] || [ -e "$dir/followed" ] || [ ! -s "$dir/stdout.old" ] ||
        echo "standin: the standard output from before this resume, which you may have missed, is in $dir/stdout.old" \
            >"$dir/stderr"
    [ ! -s "$dir/stdout" ] || echo "$replay_notice" >"$dir/stderr"
}

# raise FILE NUMBER: another launcher may have recorded a higher one.
raise() {
    lock && is_ours || return 0
    [ "$(number "$1")" -ge "$2" ] || { echo "$id $2" >"$dir/$1.new" && mv "$dir/$1.new" "$dir/$1"; }
}

# announce NUMBER: begins a resume. From then on, no earlier launcher removes the job, but one may have done so already.
announce() { raise announced "$1" && { is_ours || reply absent; }; }

# Runs in its own session, so that it outlives the connection. Finally it kills what the program has left behind.
# It rotates the standard error at 16 MiB. The standard output stays whole, because it may be the job's result.
# shellcheck disable=SC2016 # The inner shell expands these variables.
runner='dir=$1 program=$2
shift 2
trap : HUP INT TERM
large=268435456
while sleep 2 && kill -0 $$; do
    bytes=$(wc -c <"$dir/stdout")
    if [ "$bytes" -gt "$large" ]; then
        large=$((bytes * 2))
        echo "standin: $dir/stdout takes $((bytes / 1048576)) MiB of the data disk;" \
            "unless it holds results, truncate it, and log to the standard error instead" >>"$dir/stderr"
    fi
    [ "$(wc -c <"$dir/stderr")" -gt 16777216 ] || continue
    tail -c 16777216 "$dir/stderr" >"$dir/stderr.old"
    true >"$dir/stderr"
    echo "standin: this log was rotated; the preceding lines are in $dir/stderr.old" >>"$dir/stderr"
done 9>&- 2>/dev/null &
(
    export STANDIN_TOKEN_FILE="$dir/token" STANDIN_SETTINGS="$dir/settings.toml" STANDIN_DATA_DIR="$dir/data"
    export STANDIN_PROGRAM="$program"
    eval "unset STANDIN_RUN_SETUP; $STANDIN_RUN_SETUP"
    exec "$@"
)
code=$?
if [ -e "$dir/data/lock" ]; then had_peer=true; else had_peer=false; fi
echo "$code $had_peer" 1<>"$dir/status.new" && mv "$dir/status.new" "$dir/status"
kill -s KILL 0'

# start SETUP STARTED ARGUMENT...: does nothing if the program is running, or must not be restarted. SETUP is shell code
# that exports the program's variables. It is passed in the environment, because other users can read arguments.
start() {
    lock && is_ours && [ ! -e "$dir/stopped" ] && ! is_running || return 0
    ! is_final "$(exit_status)" || return 0
    require_unused_data
    enter_work
    rm -f "$dir/running" "$dir/status" "$dir/draining" "$dir/followed" "$dir/data/standin-outcome" || exit 1
    exec 9>"$dir/running"
    flock 9 && : >>"$dir/stdout" && : >>"$dir/stderr" || exit 1
    # The runner overwrites this block, which works even if the program has filled the disk.
    echo >"$dir/status.new"
    setup=$1
    echo "$id $2" >"$dir/started"
    shift 2
    STANDIN_RUN_SETUP=$setup setsid sh -c "$runner" standin-run "$dir" "$(program)" "$dir/bin/$(program)"/* "$@" \
        </dev/null >>"$dir/stdout" 2>>"$dir/stderr" 8>&- &
    echo $! >"$dir/pid"
}

# has_leftover_logs RESUME: a removed job's logs and status stay until the next job is installed. They are outdated if
# the host has missed that resume.
has_leftover_logs() {
    is_ours || [ ! -e "$dir/job" ] || return 1
    [ "$(content ended | tail -n 1)" = "$id" ] && [ "$(number resumes)" -ge "$1" ]
}

# ending RESUME: prints why there is no process.
ending() {
    status=$(exit_status)
    if has_ended; then
        has_leftover_logs "$1" || status=
        case $status in "0 true "*) echo "0 true finished" ;; *) echo stopped ;; esac
    elif ! is_ours; then
        echo vanished
    elif [ -e "$dir/stopped" ] && ! is_final "$status"; then
        echo "stopped $(content data/standin-outcome)"
    else
        echo "${status:-vanished $(content data/standin-outcome)}"
    fi
}

# forward LOG OFFSET: sends the rest of a log, and sets `offset` to its end.
forward() {
    offset=$(size "$1") from=$2
    [ "$offset" -ge "$from" ] || from=0
    [ "$offset" -gt "$from" ] || return 0
    reply "$1" "$from" $((offset - from))
    { tail -c +$((from + 1)) "$dir/$1" && pad "$1"; } 2>/dev/null | head -c $((offset - from))
}

# pad LOG: keeps the announced length if the log is truncated meanwhile. The launcher drops zeros from the error log.
pad() { if [ "$1" = stderr ]; then cat /dev/zero; else yes ''; fi; }

# Whether the runner was killed, and has left processes that hold its lock. They would never report a status.
has_lost_runner() { is_ours && ! kill -0 "$(content pid)" 2>/dev/null && is_running; }

# follow STDOUT_OFFSET STDERR_OFFSET RESUME: sends the logs until the program exits.
follow() {
    out=$1 err=$2
    # This line of the standard error must precede the output that it explains.
    if [ "$err" = 0 ] && is_ours && [ "$(content stderr | head -n 1)" = "$replay_notice" ]; then
        err=$((${#replay_notice} + 1))
        reply stderr 0 "$err" && echo "$replay_notice"
    fi
    while :; do
        # This also ends the loop when the launcher is gone.
        reply following || exit 1
        ! has_lost_runner || (lock && has_lost_runner && deliver KILL && rm -f "$dir/running")
        why=
        is_ours && is_running || why=$(ending "$3")
        # During a trial, the command that rolls this host handles the exits of its process.
        ! is_locked trial || why=
        if is_ours || has_leftover_logs "$3"; then
            forward stdout "$out" && out=$offset
            forward stderr "$err" && err=$offset
        fi
        [ -z "$why" ] || break
        sleep 0.5
    done
    ! is_disk_full || reply notice "the disk of $dir is full; free some space there"
    reply exit "$why"
}

# Less than 1 MiB is left. Some file systems report no size at all.
is_disk_full() { df -Pk "$dir" 2>/dev/null | grep -q -E ' [1-9][0-9]* +[0-9]+ +[0-9]{1,3} +[0-9]+% '; }

# note_followed BYTES: a launcher has written this much of the standard output.
note_followed() { ! lock || ! is_ours || is_running || [ "$(size stdout)" != "$1" ] || true >"$dir/followed"; }

# send SIGNAL: the program is not restarted afterwards.
send() {
    is_ours || return 0
    : >"$dir/stopped"
    deliver "$1"
}

# The id of a process group is not reused while the lock shows that the group exists.
deliver() { ! is_running || kill -s "$1" -- "-$(content pid)" 2>/dev/null || :; }

signal() { ! lock || send "$1"; }

# stop SIGNAL: the program is not restarted afterwards.
stop() {
    lock && is_ours || return 0
    : >"$dir/stopped"
    halt "$1"
}

# keep_finished STATUS
keep_finished() {
    stop TERM
    ! is_ours || echo "$id $1" >"$dir/reported"
}

# Gives the job another name, so that a new job can have this one.
set_aside() {
    lock && is_ours || return 0
    ! is_running || fail "another command has resumed the job"
    aside=$base-$(printf %.8s "$id")
    (base=$aside && umask 077 && mkdir -p "$base" && check_owner) || exit 1
    mv "$dir" "$aside/" && mkdir -m 700 "$dir" || exit 1
    for shared in ended vacated kept; do
        [ ! -e "$aside/${dir##*/}/$shared" ] || mv "$aside/${dir##*/}/$shared" "$dir/" || exit 1
    done
    reply "${aside##*/}"
}

# halt SIGNAL: sends SIGKILL after 30 seconds, and returns when the program has exited.
halt() {
    deliver "$1"
    polls=0
    while is_running; do
        polls=$((polls + 1))
        if [ "$1" = KILL ] || [ "$polls" -ge 150 ]; then
            deliver KILL
            # A process in another group may have inherited the lock.
            ! has_lost_runner || kill -s 0 -- "-$(content pid)" 2>/dev/null || rm -f "$dir/running"
        fi
        [ "$polls" -lt 200 ] || fail "the process does not exit after SIGKILL"
        sleep 0.2
    done
    require_unused_data
}

# Lets a job that this host has vacated be installed again.
readmit() {
    lock && cd "$dir" && grep -q -s -x -F -e "$id" vacated || return 0
    for list in ended vacated; do
        { grep -v -x -F -e "$id" "$list" || [ $? = 1 ]; } >"$list.new" && mv "$list.new" "$list" || exit 1
    done
}

# Sends the report that the process has written at the end of the job, after its outcome and its length.
send_report() {
    is_ours && [ -s "$dir/data/standin-report.json" ] || return 0
    reply report "$(content data/standin-outcome)" "$(size data/standin-report.json)"
    content data/standin-report.json
}

# send_records [--follow]: sends the results of `standin map`, whose program is the standin command.
send_records() {
    is_ours || return 0
    reply records
    exec "$dir/bin/$(program)"/* map-records "$@" -- "$dir"
}

# add_id LIST
add_id() { { content "$1" | tail -n 31 && echo "$id"; } >"$dir/$1.new" && mv "$dir/$1.new" "$dir/$1"; }

# discard [partly]: removes the job, except for its logs, its status and the number of the resume that they belong to.
# With the argument, other hosts may keep it.
discard() {
    stop KILL
    is_ours || return 0
    # This makes room for the lists on a full disk. A launcher can send the program again.
    rm -rf "${dir:?}/bin" "$dir/settings.toml" "$dir/status.new"
    [ -z "${1-}" ] || add_id vacated || exit 1
    # Another launcher takes a remaining status 0 for the end of the job.
    is_final "$(exit_status)" || rm -f "$dir/status"
    case $(exit_status) in "0 true returned" | *" repeated" | *" failed" | *" cancelled") rm -f "$dir/status" ;; esac
    kib=$(du -sk "$dir/data" 2>/dev/null | cut -f 1)
    reply deleted "${kib:-0}" "$dir"
    ! has_output || reply output
    cd "$dir" && add_id ended &&
        rm -rf job token data numbers previous draining origin started reported announced followed &&
        remove_files
}

# hold FILE: keeps a lock until the launcher is gone. An earlier launcher's lock may take a moment to be released.
hold() {
    if [ -d "$dir" ]; then
        exec 6>>"$dir/$1"
        flock -w 5 6 || fail "another command is rolling this job"
    fi
    while reply held; do sleep 0.2; done
}

hold_roll() { hold rolling; }
hold_trial() { hold trial; }

lock_job() { if ! lock || ! is_ours; then fail "cannot lock the job, or it was removed or replaced"; fi; }

# stage FINGERPRINT NUMBER NUMBERS SETTINGS NAME SIZE: like `install`, but only adds a program to the existing job, and
# replaces the token and the settings if they have been deleted.
stage() {
    receive "$6"
    lock_job
    store_program "$@"
}

store_program() {
    cd "$dir" && echo "$3" >numbers.new && { sync numbers.new "$upload" 2>/dev/null || :; } &&
        mv numbers.new numbers || exit 1
    [ -s token ] || printf '%s\n' "$token" >token || exit 1
    [ -e settings.toml ] || printf '%s' "$4" >settings.toml || exit 1
    ! has_program "$2" || return 0
    mkdir -p "bin/$2" && mv "$upload" "bin/$2/$5"
}

# restage ARGUMENT...: like `stage`, but replaces another program with this number. Two resumes can assign the same one.
restage() {
    receive "$6"
    lock_job
    rm -rf "${dir:?}/bin/$2" && store_program "$@"
}

expect_drain() { ! lock || ! is_ours || ! is_running || : >"$dir/draining"; }

# Prepares the start of another program. The peer's lock file is removed, so that the next status shows whether that
# program has started a peer.
vacate() {
    halt TERM
    is_locked data/lock || rm -f "$dir/data/lock"
}

# switch FINGERPRINT NUMBER: makes a staged program the job's. After an unfinished trial, `previous` stays as it is.
switch() {
    lock_job
    [ "$(program)" != "$2" ] || return 0
    [ -d "$dir/bin/$2" ] || fail "the copy of the program has been removed"
    vacate
    cd "$dir" || exit 1
    if [ -e previous ]; then
        case $(exit_status) in "70 true "* | *" failed") rm -f status ;; esac
    else
        cp job previous.new && mv previous.new previous || exit 1
    fi
    echo "$id $1 $2" >job.new && { sync job.new previous 2>/dev/null || :; } && mv job.new job
}

# adopt FINGERPRINT NUMBER ORIGIN: stops the job, and makes a staged program the job's without a trial.
adopt() {
    lock_job
    [ -d "$dir/bin/$2" ] || fail "the copy of the program has been removed"
    : >"$dir/stopped"
    vacate
    cd "$dir" && echo "$id $3" >origin.new && echo "$id $1 $2" >job.new &&
        { sync origin.new job.new 2>/dev/null || :; } && mv origin.new origin && mv job.new job && confirm
}

# Ends a trial, and keeps the new program.
confirm() {
    lock && is_ours || return 0
    rm -f "$dir/previous"
    for path in "$dir"/bin/*; do
        [ "$path" = "$dir/bin/$(program)" ] || rm -rf "$path"
    done
}

# Ends a trial, and restores the previous program.
revert() {
    lock_job
    [ -e "$dir/previous" ] || fail "the host has no previous program"
    vacate
    rm -f "$dir/status" "$dir/running"
    mv "$dir/previous" "$dir/job"
}

# last_errors OFFSET: sends the last lines of the standard error after this offset.
last_errors() {
    tail -c +$(($1 + 1)) "$dir/stderr" | tail -n 10 | cut -c 1-1000 | while IFS= read -r line; do reply "$line"; done
}
