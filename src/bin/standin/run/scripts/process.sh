# shellcheck shell=sh disable=SC2154,SC2016 # host.sh sets `dir` and `id`. Inner shells expand the quoted scripts.
# Starts, restarts, follows and stops the job's process on a host.

# `attempts STATUS` prints how often in a row a process may exit like this before the host stops restarting it. A test
# compares it with `ProcessExit::attempts`. `is_held` tells whether a roll is handling the exits of the process.
restart_rules='attempts() {
    case $1 in
    *" repeated" | *" other-program" | *" refused" | *" failed" | *" cancelled" | *" disagrees") echo 1 ;;
    *" finished" | *" incomplete")
        if [ "${1%% *}" -gt 128 ] && [ "${1%% *}" -le 192 ]; then echo 12; else echo 1; fi ;;
    *" unbound" | "0 true running") echo 12 ;;
    "0 "* | "69 true"* | "70 true"* | "75 true"* | "78 true"* | "2 false"* | "126 false"* | "127 false"*) echo 1 ;;
    *" false"*) echo 3 ;;
    *) echo 12 ;;
    esac
}
is_held() { read -r expiry 2>/dev/null <"$dir/trial" && [ "$expiry" -gt "$(date +%s)" ]; }
'
eval "$restart_rules"

# Runs the program once, in a session of its own, so that it outlives the connection. For a restart it starts another
# runner, which kills this process group with all that the program has left behind.
# It rotates the standard error at 16 MiB. The standard output stays whole, because it may be the job's result.
runner=$restart_rules'dir=$1 work=$2 program=$3 crashes=$4 predecessor=$5 is_signalled=
shift 5
trap "is_signalled=1" HUP INT TERM
echo $$ >"$dir/pid"
if [ -n "$predecessor" ]; then
    kill -s KILL -- "-$predecessor"
    case $crashes in 0 | 1) sleep 0.25 ;; 2) sleep 0.5 ;; 3) sleep 1 ;; 4) sleep 2 ;; 5) sleep 4 ;; *) sleep 5 ;; esac
fi 2>/dev/null
[ -z "$is_signalled" ] && [ ! -e "$dir/stopped" ] || exit
rm -f "$dir/data/standin-outcome"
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
started=$(date +%s)
# The shell would report a signal in the log of the program.
exec 3>&2 2>/dev/null
(
    exec 2>&3 3>&-
    # The variables of the program may have the names of those of this script.
    set -- "$dir" "$program" "$@"
    eval "unset STANDIN_RUN_SETUP STANDIN_RUN_RUNNER; $STANDIN_RUN_SETUP"
    export STANDIN_TOKEN_FILE="$1/token" STANDIN_SETTINGS="$1/settings.toml" STANDIN_DATA_DIR="$1/data"
    # The paths of the programs also change when the directory of the job is moved.
    export STANDIN_PROGRAM="$2" _STANDIN_LAUNCHED="$1/bin/$2" PYTHONHASHSEED="${PYTHONHASHSEED:-0}"
    [ ! -d "$1/rescue" ] || export STANDIN_SAVEPOINTS="$1/rescue" STANDIN_RECOVER_AFTER=never
    shift 2
    exec "$@"
)
code=$?
# A signal ends a wrapper script immediately, while the program that it has started is still saving its work.
polls=0
for lock in "$dir/data/standin-job.lock" "$dir/data/lock"; do
    while [ -n "$is_signalled" ] && [ "$polls" -lt 150 ] && [ -f "$lock" ] && ! flock -n 7 7>>"$lock"; do
        polls=$((polls + 1))
        sleep 0.2
    done
done
if [ -e "$dir/data/lock" ]; then had_peer=true; else had_peer=false; fi
outcome=$(cat "$dir/data/standin-outcome" 2>/dev/null)
status="$code $had_peer${outcome:+ $outcome}"
if [ "$had_peer" = true ] && [ $(($(date +%s) - started)) -ge 60 ]; then crashes=1; else crashes=$((crashes + 1)); fi
limit=$(attempts "$status") cause=crash
# An interrupted roll may have drained the process without replacing its program.
if [ -e "$dir/trial" ] && [ "$code $had_peer" = "75 true" ] && { is_held || [ ! -e "$dir/previous" ]; }; then
    limit=12 crashes=1 cause=roll
fi
! is_held || cause=roll
# A launcher sends deleted files again before it starts the process.
can_restart() {
    [ -z "$is_signalled" ] && [ ! -e "$dir/stopped" ] && [ -x "$1" ] && [ -s "$dir/token" ] &&
        [ -e "$dir/settings.toml" ] && { [ -z "$work" ] || { [ -f "$work/ready" ] && [ -d "$work/files" ]; }; }
}
if [ "$crashes" -lt "$limit" ] && can_restart "$1"; then
    echo "$(($(wc -c <"$dir/stderr"))) $cause $status" >>"$dir/exits"
    while is_held && can_restart "$1"; do sleep 0.5; done
    if can_restart "$1"; then
        rm -f "$dir/trial"
        setsid sh -c "$STANDIN_RUN_RUNNER" standin-run "$dir" "$work" "$program" "$crashes" $$ "$@" 2>&3 3>&- &
        wait $!
        # A signal has ended the wait, or the successor has failed to start.
        sleep 1
    fi
fi
echo "$code $had_peer" 1<>"$dir/status.new" && mv "$dir/status.new" "$dir/status"
kill -s KILL 0'

# Between two attempts, the process counts as running.
is_running() { [ ! -e "$dir/status" ] && is_locked running; }

# Prints the status, followed by the outcome that the process has recorded.
exit_status() {
    [ -e "$dir/status" ] || return 0
    outcome=$(content data/standin-outcome)
    echo "$(content status)${outcome:+ $outcome}"
}

# summarize_exits CAUSE: prints the number of restarts with this cause, and the exit before the last of them.
summarize_exits() { content exits | grep -e " $1" | sed -n '$=;$p' | sed '2s/^[^ ]* [^ ]* //' | tr '\n' ' '; }

# A wrapper such as `timeout` puts the peer in another process group, which gets no signal.
require_unused_data() {
    [ ! -f "$dir/data/lock" ] || flock -w 10 -s 7 7<"$dir/data/lock" ||
        fail "a process outside the job's process group still uses $dir/data; kill it first"
}

probe() { ! is_locked data/lock || reply peer; }

# start STATUS EXPORTS ARGUMENT...: does nothing unless the process has ended with the status that the launcher saw.
# EXPORTS is shell code for the program's variables. It is in the environment, because others can read arguments.
start() {
    is_ours && [ ! -e "$dir/stopped" ] && ! is_running && [ "$(exit_status)" = "$1" ] || return 0
    require_unused_data
    enter_work
    rm -f "$dir/running" "$dir/status" "$dir/pid" "$dir/data/standin-outcome" || exit 1
    exec 9>"$dir/running"
    flock 9 && : >>"$dir/stdout" && : >>"$dir/stderr" || exit 1
    # The runner overwrites this block, which works even if the program has filled the disk.
    echo >"$dir/status.new"
    create_relay
    setup=$2 set=$dir/work/$id/current
    [ "$(cd "$set/files" 2>/dev/null && pwd -P)" = "$(pwd -P)" ] || set=
    shift 2
    STANDIN_RUN_SETUP=$setup STANDIN_RUN_RUNNER=$runner setsid sh -c "$runner" standin-run "$dir" "$set" "$(program)" \
        0 '' "$dir/bin/$(program)"/* "$@" </dev/null >>"$dir/stdout" 2>>"$dir/stderr" 8>&- &
}

# Lets `start` run after `stop` or `signal`.
allow_start() { rm -f "$dir/stopped"; }

# Forgets the exit of a process that a roll has stopped or tried. One that has finished the job must not run again.
forget_exit() {
    case $(exit_status) in
    '' | *" finished" | *" incomplete" | "0 true returned") ;;
    *) rm -f "$dir/status" "$dir/running" ;;
    esac
}

# Whether the runner was killed, and has left processes that hold its lock. They would never report a status.
has_lost_runner() {
    read -r pid 2>/dev/null <"$dir/pid" && [ -n "$pid" ] && ! kill -0 "$pid" 2>/dev/null && is_running
}

# The id of a process group is not reused while the lock shows that the group exists.
deliver() { ! is_running || kill -s "$1" -- "-$(content pid)" 2>/dev/null || :; }

# signal SIGNAL: the program is not restarted afterwards.
signal() { ! is_ours || { true >"$dir/stopped" && deliver "$1"; }; }

# stop SIGNAL: like `signal`, but sends SIGKILL after 30 seconds, and returns when the program has exited.
stop() {
    is_ours || return 0
    signal "$1"
    polls=0
    while is_running; do
        polls=$((polls + 1))
        if [ "$1" = KILL ] || [ "$polls" -ge 150 ]; then
            deliver KILL
            # A process in another group may have inherited the lock.
            ! has_lost_runner || kill -s 0 -- "-$pid" 2>/dev/null || rm -f "$dir/running"
        fi
        [ "$polls" -lt 200 ] || fail "the process does not exit after SIGKILL"
        sleep 0.2
    done
    require_unused_data
}

# Prepares the start of another program. The peer's lock file is removed, so that the next status shows whether that
# program has started a peer.
vacate() {
    stop TERM
    rm -f "$dir/data/lock"
}

# forward LOG OFFSET [END]: sends the rest of a log, and sets `offset` to its end.
forward() {
    offset=$(size "$1") from=$2
    [ "$offset" -ge "$from" ] || from=0
    [ "${3:-$offset}" -ge "$offset" ] || offset=$(($3 > from ? $3 : from))
    [ "$offset" -gt "$from" ] || return 0
    reply "$1" "$from" $((offset - from))
    { tail -c +$((from + 1)) "$dir/$1" && pad "$1"; } 2>/dev/null | head -c $((offset - from))
}

# pad LOG: keeps the announced length if the log is truncated meanwhile. The launcher drops zeros from the error log.
pad() { if [ "$1" = stderr ]; then cat /dev/zero; else yes ''; fi; }

# follow RUN STDOUT_OFFSET STDERR_OFFSET EXITS: sends the run's logs and its restarts after the first EXITS. When the
# run has no process left, it ends with the replies of `inspect`.
follow() {
    run=$1 out=$2 err=$3 seen=$4 has_peer=
    reply following "$(($(content exits | wc -l)))"
    # This line of the standard error must precede the output that it explains.
    if [ "$err" = 0 ] && [ "$(held_run)" = "$run" ] && [ "$(content stderr | head -n 1)" = "$replay_notice" ]; then
        err=$((${#replay_notice} + 1))
        reply stderr 0 "$err" && echo "$replay_notice"
    fi
    while [ "$(held_run)" = "$run" ]; do
        ! has_lost_runner ||
            (exec 8>>"$dir/control" && flock 8 && has_lost_runner && deliver KILL && rm -f "$dir/running")
        is_over=
        is_running || is_held || is_over=1
        while [ -s "$dir/exits" ] && restart=$(content exits | sed -n "$((seen + 1))p") && [ -n "$restart" ]; do
            seen=$((seen + 1))
            forward stderr "$err" "${restart%% *}" && err=$offset
            reply restarted "${restart#* }"
        done
        forward stdout "$out" && out=$offset
        forward stderr "$err" && err=$offset
        [ -z "$is_over" ] || break
        if [ -z "$has_peer" ] && can_relay; then has_peer=1 && reply relay; fi
        # This also ends the loop when the launcher is gone.
        reply busy || exit 1
        sleep 0.5
    done
    ! is_disk_full || reply notice "the disk of $dir is full; free some space there"
    reply ended
    inspect
}

# Less than 1 MiB is left. Some file systems report no size at all.
is_disk_full() { df -Pk "$dir" 2>/dev/null | grep -q -E ' [1-9][0-9]* +[0-9]+ +[0-9]{1,3} +[0-9]+% '; }

# last_errors OFFSET: sends the last lines of the standard error after this offset.
last_errors() {
    tail -c +$(($1 + 1)) "$dir/stderr" | tail -n 10 | cut -c 1-1000 | while IFS= read -r line; do reply "$line"; done
}
