# shellcheck shell=sh disable=SC2154 # `enter` in host.sh sets `dir` and `id`.
# Moves bytes between the launcher and a host. No function holds a lock while it waits for the network.

# Differs after a reboot, and after the restart of a container.
boot_stamp() {
    echo "$(cat /proc/sys/kernel/random/boot_id)-$(sed 's/.*) //' /proc/1/stat 2>/dev/null | cut -d ' ' -f 20)"
}

# upload_path DIGEST: a power cut can leave zeros in a partial file, so each boot has its own.
upload_path() { echo "$dir/work/$id/uploads/$1-$(boot_stamp)"; }

# receive DIGEST SIZE: after the reply `send OFFSET`, the input is the rest of a file. Every connection writes the same
# bytes at the same offsets, so one can continue while a dead one still has the file open.
receive() {
    create_dir "work/$id/uploads"
    upload=$(upload_path "$1")
    blocks=$(($(size "${upload#"$dir"/}") / 65536))
    reply send $((blocks * 65536))
    why=$(dd of="$upload" bs=65536 seek="$blocks" conv=notrunc 2>&1) || fail "$(echo "$why" | head -n 1)"
    [ "$(size "${upload#"$dir"/}")" = "$2" ] || fail "the copy of a file is incomplete"
}

# A failure costs only the access through ssh.
create_relay() { [ -p "$dir/relay/requests" ] || (mkdir -p "$dir/relay" && mkfifo "$dir/relay/requests") 2>/dev/null; }

# Only a library that has the relay writes this file.
can_relay() { [ -e "$dir/data/standin-cluster" ] && [ -p "$dir/relay/requests" ] && is_locked data/lock; }

# Connects the input and the output to the peer's relay, which engine/src/job/launcher/relay.rs describes.
relay() {
    is_ours && can_relay || return 0
    for pipes in "$dir"/relay/*.in; do
        pipes=${pipes%.in}
        kill -0 "${pipes##*/}" 2>/dev/null || rm -f "$pipes.in" "$pipes.out"
    done
    pipes=$dir/relay/$$
    rm -f "$pipes.in" "$pipes.out" && mkfifo "$pipes.in" "$pipes.out" || exit 1
    exec 4<>"$pipes.in"
    reply relaying
    { cat "$pipes.out" && printf '\0\0'; } 4>&- 2>/dev/null &
    echo $$ 1<>"$dir/relay/requests"
    cat >&4
    printf '\0\0' >&4
    # This ends the wait of `cat` for a peer that has never opened the pipe.
    true 1<>"$pipes.out"
    rm -f "$pipes.in" "$pipes.out"
}

# send_file PATH BYTES: sends the end of a file of the job, after its length.
send_file() {
    is_ours && [ -s "$dir/$1" ] || return 0
    length=$(size "$1")
    forward "$1" $((length > $2 ? length - $2 : 0))
}

# Sends the report that the process has written at the end of the job, after its outcome and its length.
send_report() {
    is_ours && [ -s "$dir/data/standin-report.json" ] || return 0
    reply report "$(content data/standin-outcome)" "$(size data/standin-report.json)"
    content data/standin-report.json
}

# send_records RUN [--follow]: sends the results of `standin map`, whose program is the standin command.
send_records() {
    is_ours && [ "$(held_run)" = "$1" ] || return 0
    shift
    reply records
    (exec "$dir/bin/$(program)"/* map-records "$@" -- "$dir")
}

# find_changed_input RUN: for a finished `standin map`. An earlier release has recorded no inputs, and lacks the option.
find_changed_input() {
    is_ours && [ "$(held_run)" = "$1" ] || return 0
    change=$(exec "$dir/bin/$(program)"/* map-records --check -- "$dir" </dev/null 2>/dev/null) || return 0
    [ -z "$change" ] || reply changed "$change"
}

# Says whether the process of `standin map` has advised --redo.
has_doubts() { if is_ours && [ -e "$dir/data/standin-map/doubts" ]; then reply doubts; fi; }

# send_data OFFSET: sends the data directory of a stopped process as a tar archive, without its first bytes.
send_data() {
    { is_ours && ! is_running && [ -d "$dir/data" ]; } || fail "the job's data was removed, or is in use"
    reply data
    { { tar -cf - -C "$dir" data || echo failed >&3; } | tail -c +$(($1 + 1)) >&4; } 3>&1 | { ! grep -q .; } ||
        fail "cannot read $dir/data"
} 4>&1

# unpack_rescue UPLOAD: the process starts from the savepoint in this archive for as long as the directory exists.
unpack_rescue() {
    cd "$dir" && rm -rf rescue rescue.new && mkdir rescue.new && tar -xof "$(upload_path "$1")" -C rescue.new &&
        { sync -f rescue.new 2>/dev/null || sync; } && mv rescue.new rescue || exit 1
}

# Ends the process, which a launcher then starts without the rescue's savepoint. It may instead have the result.
end_rescue() {
    is_ours && [ -d "$dir/rescue" ] && [ "$(content data/standin-outcome)" = running ] || return 0
    reply notice "no longer needs the savepoint of the rescue, so its process restarts without it"
    mv "$dir/rescue" "$dir/rescue.new" && deliver TERM && rm -rf "$dir/rescue.new"
}
