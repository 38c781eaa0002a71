# shellcheck shell=sh disable=SC2154 # `enter` in host.sh sets `dir` and `id`.
# Implements `--restart-on-boot`: the user's crontab runs the job's file `boot` after each reboot.

# The job's directory may be mounted later than cron starts.
boot_line() {
    echo "@reboot f='$dir/boot'; for _ in \$(seq 360); do [ -e \"\$f\" ] || sleep 10; done;" \
        "/bin/sh \"\$f\" >/dev/null 2>&1"
}

# edit_crontab [LINE]: replaces this job's line. Other jobs of this user may edit the crontab concurrently.
edit_crontab() (
    exec 3>>"${base%/*}/.crontab.lock"
    flock 3 || exit
    if ! lines=$(LC_ALL=C crontab -l 2>/dev/null); then
        # Any other error must not lead to a crontab without the user's lines.
        LC_ALL=C crontab -l 2>&1 | grep -q -i -e 'no crontab' -e 'no such file' || fail "cannot read the crontab"
    fi
    lines=$(printf '%s\n' "$lines" | grep -a -v -x -F -e "$(boot_line)"; [ -z "${1-}" ] || echo "$1")
    printf '%s\n' "$lines" | sed '1{/^$/d;}' | crontab -
)

# add_boot_entry SCRIPT: cron provides few variables, so the script gets those of this login.
add_boot_entry() {
    is_ours || return 0
    command -v crontab >/dev/null ||
        fail "--restart-on-boot needs cron; install it on this host, for example with --setup, or omit the option"
    case $dir in *[\'%]* | *"
"*) fail "--restart-on-boot cannot use $dir; choose a --dir without quotes, percent signs and line ends" ;; esac
    replace boot "$(/bin/sh -c 'export -p')
$1"
    edit_crontab "$(boot_line)" || exit
    grep -q -s -x -e cron -e crond /proc/[0-9]*/comm ||
        reply notice "no cron daemon was found; unless it starts with the host, --restart-on-boot has no effect"
}

remove_boot_entry() {
    [ -e "$dir/boot" ] || return 0
    edit_crontab || reply notice "cannot remove the line with $dir/boot from the crontab"
    rm -f "$dir/boot"
}

# restart_after_boot MARK SETUP_EXPORTS EXPORTS ARGUMENT...: the network or a mount may come up late, so a failure is
# retried for an hour.
restart_after_boot() {
    boot_mark=$1 setup_exports=$2 tries=0
    shift 2
    until (
        (admit "$boot_mark") && is_ours && [ ! -e "$dir/stopped" ] && ! is_running || exit 0
        status=$(exit_status)
        [ "$(attempts "$status")" -gt 1 ] || exit 0
        echo "standin: the host has rebooted; restarting the process" >&2
        (refresh_work "$boot_mark" "$setup_exports") && admit "$boot_mark" && start "$status" "$@"
    ); do
        tries=$((tries + 1))
        [ "$tries" -lt 120 ] || break
        sleep $((tries < 6 ? 5 : 30))
    done 2>>"$dir/stderr" | sed -n -u 's/^standin-run notice /standin: /p' >>"$dir/stderr"
}
