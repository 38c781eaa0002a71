#!/bin/bash
# Runs a job with one peer on each of five nodes. At the time limit, on preemption and after a node failure, the job is
# requeued and resumes from its data directories. See ../README.md.
#
#   sbatch job.sbatch /shared/your-program [ARGUMENT...]
#
# SHARED    a directory that all nodes can access, for the token and the data; by default ~/standin
# RESTARTS  how often in a row a program that exits within a minute is restarted; by default 5
# LINGER    seconds for which the other programs may continue after one has ended; by default 300
# RESUME    the id of an earlier job whose data this job continues with, for example after it gave up
#SBATCH --job-name=standin
#SBATCH --nodes=5
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --time=24:00:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --signal=TERM@120
set -euo pipefail

: "${1:?usage: sbatch job.sbatch PROGRAM [ARGUMENT...]}"
export SHARED=${SHARED:-$HOME/standin} RESTARTS=${RESTARTS:-5}
STANDIN_CONTACTS=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | paste -sd, -)
export STANDIN_CONTACTS STANDIN_PEERS=$SLURM_NNODES STANDIN_JOB_EXIT_STATUS=true
export STANDIN_LEAVE_WITHIN=${STANDIN_LEAVE_WITHIN:-90s} STANDIN_GIVE_UP_AFTER=${STANDIN_GIVE_UP_AFTER:-30m}
export JOB_DATA=$SHARED/data/${RESUME:-$SLURM_JOB_ID}
[[ -z ${RESUME:-} || -d $JOB_DATA ]] || { echo "cannot resume: $JOB_DATA does not exist" >&2 && exit 2; }
mkdir -p "$JOB_DATA"
# The nodes record why they ended in files with this prefix. srun's status is only that of a task it has killed, if any.
export ENDED=$JOB_DATA/allocation-$SLURM_JOB_ID-${SLURM_RESTART_COUNT:-0}

# Each job gets a new token, so that it cannot join another job's cluster. It keeps the token when it is requeued.
if [[ ! -d $SHARED/identity && -z ${STANDIN_TOKEN:-}${STANDIN_TOKEN_FILE:-} ]]; then
    export STANDIN_TOKEN_FILE=$JOB_DATA/token
    [[ -s $STANDIN_TOKEN_FILE ]] || (umask 077 && standin token new >"$STANDIN_TOKEN_FILE")
fi

# Supervises the program on one node.
# shellcheck disable=SC2317 # srun calls it
supervise() {
    local me=worker-$SLURM_PROCID is_stopping='' crashes=0 started status idle
    export STANDIN_DATA_DIR=$JOB_DATA/$me
    [[ -n ${STANDIN_TOKEN:-}${STANDIN_TOKEN_FILE:-} ]] || export STANDIN_IDENTITY=$SHARED/identity/$me
    # Slurm signals the program too, and the shell runs the trap when the program has exited.
    trap is_stopping=yes TERM
    until [[ $is_stopping ]]; do
        started=$SECONDS
        "$@"
        status=$?
        case $status in
        0) exec touch "$ENDED.finished" ;;
        69) touch "$ENDED.gave-up" ;;
        70) exec touch "$ENDED.failed" ;;
        2 | 78) exit "$status" ;;
        esac
        # The job may continue without a peer that was drained or gave up, but an exit would start srun's countdown.
        until [[ $is_stopping ]] || ((status != 69 && status != 75)); do
            touch "$ENDED.idle-$me"
            idle=("$ENDED".idle-*)
            [[ ! -e $ENDED.gave-up ]] || ((${#idle[@]} < SLURM_NNODES)) || exit 69
            sleep 1
        done
        [[ $is_stopping ]] && break
        ((SECONDS - started < 60)) || crashes=0
        ((crashes++ < RESTARTS)) || exit 1
        echo "$me: the program exited with status $status; restarting it" >&2
        sleep 1
    done
    touch "$ENDED.stopped"
}

# --wait ends a program that started after the others had finished, which would otherwise wait forever.
srun --kill-on-bad-exit=0 --wait="${LINGER:-300}" bash -c "$(declare -f supervise); supervise \"\$@\"" peer "$@" || true
[[ ! -e $ENDED.failed ]] || exit 70
[[ ! -e $ENDED.finished ]] || exit 0
[[ -e $ENDED.stopped || ! -e $ENDED.gave-up ]] || exit 69
[[ -e $ENDED.stopped ]] || exit 1
# scancel also sends SIGTERM, and `scontrol requeue` would revive a cancelled job.
[[ $(squeue --noheader --jobs="$SLURM_JOB_ID" --format=%T) == RUNNING ]] || exit 143
exec scontrol requeue "$SLURM_JOB_ID"
