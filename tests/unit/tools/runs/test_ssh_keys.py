"""Keys of OpenSSH, as people save and paste them."""

from functools import partial
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from support.runs import ssh_key

from scuttled.cli.commands.run.run import _passphrase
from scuttled.cli.context import Invocation
from scuttled.errors import ScuttledError
from scuttled.tools.runs.ssh_keys import read_private_key, read_signers


def read_key(source, environ):
    return read_private_key(source, environ, partial(_passphrase, Invocation(environ)))[1]


def is_accepted(source, signers, **environ):
    signature = read_key(source, environ)(b"order")
    return any(is_valid(signature, b"order") for is_valid in read_signers(signers)[0].values())


@pytest.mark.parametrize("line_end", ["\n", "\r\n", " ", "\\n", "\n    "])
def test_a_key_in_a_variable_may_have_lost_its_line_ends(tmp_path, line_end):
    key, signers = ssh_key(tmp_path / "key")
    assert is_accepted("env:KEY", signers, KEY=line_end.join(Path(key).read_text().splitlines()))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_may_be_saved_by_windows(tmp_path, encoding):
    paths = ssh_key(tmp_path / "key")
    for path in map(Path, paths):
        path.write_text(path.read_text(), encoding, newline="\r\n")
    assert is_accepted(*paths)


def test_an_encrypted_key_needs_its_passphrase(tmp_path):
    paths = ssh_key(tmp_path / "key", "sésame".encode())
    assert is_accepted(*paths, **{"SCUTTLED_PASSPHRASE": "sésame"})
    with pytest.raises(ScuttledError, match="another passphrase"):
        is_accepted(*paths, **{"SCUTTLED_PASSPHRASE": "sesame"})
    with pytest.raises(ScuttledError, match="is encrypted"):
        is_accepted(*paths)


def test_an_error_names_its_cause_and_never_shows_the_key(tmp_path):
    key, public = ssh_key(tmp_path / "key")
    text = Path(key).read_text()
    causes = {
        public: "is a public key",
        text: "not the key itself",
        "env:NONE": "is not set",
        "env:CUT": "not a complete private key",
        ssh_key(tmp_path / "ec", key=ec.generate_private_key(ec.SECP256R1()))[0]: "not an Ed25519",
    }
    for source, cause in causes.items():
        with pytest.raises(ScuttledError, match=cause) as raised:
            read_key(source, {"CUT": text[:200]})
        assert text.splitlines()[1] not in str(raised.value)


def test_a_signer_with_options_is_reported_and_not_accepted(tmp_path):
    (one, first), (two, second) = ssh_key(tmp_path / "one"), ssh_key(tmp_path / "two")
    lines = f'# keys\n\n{Path(first).read_text()}from="10.0.0.1" {Path(second).read_text()}'
    Path(first).write_text(lines)
    assert is_accepted(one, first)
    assert not is_accepted(two, first)
    assert read_signers(first)[1].startswith("line 4 of")


@pytest.mark.parametrize("junk", ["é", "\u200b", "=", "!", " \x1b[2J", "A"])
def test_a_damaged_line_leaves_the_other_signers_usable(tmp_path, junk):
    (one, first), (_, second) = ssh_key(tmp_path / "one"), ssh_key(tmp_path / "two")
    line = Path(second).read_text().strip()
    damaged = [f"{line[:at]}{end}" for at in range(len(line)) for end in (junk, junk + line[at:])]
    Path(first).write_text("\n".join([*damaged, Path(first).read_text()]))
    assert is_accepted(one, first)
    assert "\x1b" not in "".join(read_signers(first)[0])
