# shellcheck shell=sh disable=SC2154 # `enter` in host.sh sets `dir` and `id`.
# Reads the files in which releases up to 0.1.2 describe a job, and keeps their launchers away from later runs.
# Their meaning is fixed, so this script does not change. All but the lists start with the job's id.
#   job        the id, the fingerprint and the program's number, and nothing else
#   origin     what the results depend on
#   started    a hash of the process's variables, and its contacts
#   resumes    the number of the last resume in which this host has taken part
#   announced  the number of the last resume that has begun
#   reported   the exit status of a launcher that has delivered the output, and has kept the job
#   ended      a list of removed jobs
#   vacated    a list of those among them that other hosts may still hold

is_released() { read -r _ _ _ words 2>/dev/null <"$dir/job" && [ -z "$words" ]; }
released_line() { content "$1" | sed -n "s/^$id //p"; }

# released_run FILE: a resume's number is the count of its run, which has no tie-break.
released_run() { printf '%08x00000000\n' "$(released_line "$1" | grep . || echo 0)"; }

released_record() (
    read -r _ fingerprint number <"$dir/job"
    started=$(released_line started) address=$(client_address) set=$(readlink "$(program_link job)")
    set=${set#set-} port=${address##*:}
    echo "$id ${fingerprint%.*}.marks $number run=$(released_run resumes) settings=${fingerprint#*.}" \
        "$(released_line origin) inputs=${set%%+*} environment=${started%% *}" \
        "contacts=$(echo "${started#* }" | tr ' ' ,) port=$((${port:-7401} - 1))"
)

# Lists the removed jobs as the file `marks` does.
released_marks() {
    [ -f "$dir/ended" ] || return 0
    content ended | grep -v -x -F -e "$(content vacated)" | sed 's/$/=ffffffffffffffff.5/'
}

released_mark() {
    released_marks | sed -n "s/^$id=//p" | grep . && return
    is_ours && is_released || [ -n "$(released_line resumes)" ] || return 0
    phase=1
    # Once the job has a mark, this file concerns only the process.
    [ ! -e "$dir/stopped" ] || [ ! -e "$dir/job" ] || [ -n "$(own_mark)" ] || phase=2
    [ "$phase" = 1 ] || [ ! -e "$dir/followed" ] || [ "$(content data/standin-outcome)" = finished ] || phase=3
    case $(released_line reported) in '') ;; 0) phase=4 ;; *) phase=3 ;; esac
    highest "$(released_run resumes).$phase" "$(released_run announced).0"
}

has_released_launchers() { { is_ours && is_released; } || [ -n "$(released_line resumes)" ]; }

# released_announce MARK
released_announce() {
    case $1 in ffffffff*) return 0 ;; esac
    ! has_released_launchers || replace announced "$id $((0x$(printf %.8s "$1")))"
}

# released_retire RUN: follows the replacement of the record.
released_retire() {
    [ -z "$(released_line announced)" ] || replace resumes "$id $((0x$(printf %.8s "$1")))"
    rm -f "$dir/origin" "$dir/started" "$dir/reported" "$dir/followed" "$dir/draining"
}

# released_remove [MARK]: without this, an attached launcher of such a release would install the job again.
released_remove() {
    has_released_launchers || return 0
    # That list has no runs, so a job that a resume may continue counts as vacated.
    case ${1-} in ffffffff*) ;; *) replace vacated "$(content vacated | tail -n 31 && echo "$id")" ;; esac
    replace ended "$(content ended | tail -n 31 && echo "$id")"
    rm -f "$dir/origin" "$dir/started" "$dir/reported" "$dir/followed" "$dir/draining"
}
