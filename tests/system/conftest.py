"""Fixtures for tests with real processes: see support/fleet.py."""

import itertools

import pytest
from support.commands import clean_environ, run_scuttled
from support.fleet import Fleet
from support.notify_socket import Systemd

_numbers = itertools.count(1)


@pytest.fixture
def fleet(tmp_path):
    """Daemons that all end with the test: `fleet.daemon("a", peers=["b"])`."""
    with Fleet(tmp_path) as fleet:
        yield fleet


@pytest.fixture
def daemon(fleet):
    """One daemon without peers, for this test alone."""
    return fleet.daemon("a")


@pytest.fixture
def systemd(tmp_path):
    """Receives what a daemon reports whose NOTIFY_SOCKET is `path`."""
    systemd = Systemd(tmp_path / "notify")
    with systemd.sock:
        yield systemd


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """One daemon for all tests of a file. Each of them uses other keys and models."""
    with Fleet(tmp_path_factory.mktemp("shared")) as fleet:
        yield fleet.daemon("shared")


@pytest.fixture
def model():
    """The name of a model that no other test uses."""
    return f"model-{next(_numbers)}"


class Office:
    """A CA made by `scuttled cert`, and daemons that have certificates of it."""

    def __init__(self, folder, fleet):
        self.folder = folder
        self.fleet = fleet
        self.cert("ca", "--name", "Fleet")

    def cert(self, *args):
        run_scuttled("cert", *args, env=clean_environ(self.folder), cwd=self.folder)

    def daemon(self, name, *peers):
        """One with a certificate, which is issued if there is none."""
        own = self.folder / name
        if not own.with_suffix(".crt").exists():
            self.cert("issue", name)
        args = ["--tls-ca", f"{self.folder}/ca.crt", "--verify-names"]
        args += ["--tls-cert", f"{own}.crt", "--tls-key", f"{own}.key"]
        return self.fleet.daemon(name, peers=peers, args=args)


@pytest.fixture
def office(tmp_path, fleet):
    (tmp_path / "office").mkdir()
    return Office(tmp_path / "office", fleet)
