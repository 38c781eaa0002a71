"""Three hosts, each with an `sshd`, a loopback address and a home directory."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

from harness import Process, Site, loopback_hosts, wait_until

SSHD = "/usr/sbin/sshd"
NAMES = ("a", "b", "c")
_PORT = 17422


def _is_listening(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, _PORT)) == 0


class Hosts:
    def __init__(self, site: Site, port: int = 17400) -> None:
        self._site = site
        self._servers: list[Process] = []
        root, addresses = site.root, dict(zip(NAMES, loopback_hosts(len(NAMES)), strict=True))
        for key in ("host-key", "user-key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", root / key], check=True)
        # sshd needs this directory when it runs as root. Other users neither need it nor can create it.
        with contextlib.suppress(PermissionError):
            os.makedirs("/run/sshd", exist_ok=True)
        (root / "known-hosts").write_text("lab " + (root / "host-key.pub").read_text())
        (root / "hosts").write_text("\n".join(NAMES))
        (root / "ssh-config").write_text(
            "".join(f"Host {name}\nHostName {address}\n" for name, address in addresses.items())
            + f"Host *\nPort {_PORT}\nIdentityFile {root}/user-key\nIdentitiesOnly yes\nIdentityAgent none\n"
            + f"HostKeyAlias lab\nUserKnownHostsFile {root}/known-hosts\nKexAlgorithms curve25519-sha256\n"
        )
        for name, address in addresses.items():
            self._home(name).mkdir()
            (root / f"sshd-{name}").write_text(
                f"ListenAddress {address}:{_PORT}\nHostKey {root}/host-key\nAuthorizedKeysFile {root}/user-key.pub\n"
                "PidFile none\nStrictModes no\nUsePAM no\nAuthenticationMethods publickey\nPermitUserRC no\n"
                f'SetEnv HOME={self._home(name)} MACHINE={name} "PATH={site.variables["PATH"]}"\n'
            )
            self._servers.append(site.spawn([SSHD, "-D", "-e", "-f", str(root / f"sshd-{name}")]))
        wait_until("all servers listen", lambda: all(map(_is_listening, addresses.values())))
        #: The options of `standin run` for these hosts.
        self.options = ["--hosts", "hosts", "--ssh-config", "ssh-config", "--port", str(port)]

    def _home(self, name: str) -> Path:
        return self._site.root / f"home-{name}"

    def wipe(self, name: str) -> None:
        """Kills the processes of a host, except for its server, and empties its disk."""
        home = self._home(name)

        def kill_all() -> bool:
            found = self._site.survivors(home)
            for pid in found:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not found

        wait_until("the host has no processes", kill_all)
        # The launcher may already be connecting again.
        shutil.rmtree(home.joinpath(".standin").rename(self._site.root / f"lost-{name}"))

    def close(self) -> None:
        for server in self._servers:
            server.child.kill()
            server.child.wait()
