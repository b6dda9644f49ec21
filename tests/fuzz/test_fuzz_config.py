"""Changed configuration files and environments.

Each is rejected by an error that names the place, or it is loaded. Then the output of `config show`
gives the same configuration.
"""

import re
import tempfile
from pathlib import Path

from support.fuzzing import Target, check_message

from scuttled.config import config
from scuttled.config.settings import SETTINGS
from scuttled.errors import ConfigError, Unavailable, UsageError

SPLIT = b"\0"  # between the file and the environment, a line for each variable
TOKENS = (
    b"[", b"]", b"{", b"}", b"=", b'"', b"'", b'"""', b"'''", b"#", b".", b",", b"\r\n", b"\\u0000",
    b"1979-13-99", b"0x", b"1e999", b"nan", b"inf", b"true", b"-0", b"_", b"\\ud800", b"=" * 3,
    b"9" * 5000, b"[" * 900, b"a = " + b"[" * 990 + b"]" * 990, b"a." * 2000, b" " * 10_000,
    b"a" + b" " * 10_000, b"\xff", b"~", b"~nobody/x", b"0660", b"5s", b"1e9d", b"\t" * 500,
    b"[::1]:0", b"host:99999", b":0", b"=default", b"a=b=c", b"\xe2\x80\xa8", b"{a.b.c={}}",
    b"9" * 400 + b"d", b"99999999999999999999d", b"0s",
)  # fmt: skip


class ConfigTarget(Target):
    name = "config"
    seeds = 150

    def changed(self, m, item):
        token = m.rng.choice(TOKENS)
        match m.rng.randrange(3):
            case 0:
                return m.bytes(item)
            case 1:
                cut = m.rng.randint(0, len(item))
                return item[:cut] + token + item[cut:]
        setting = m.rng.choice(SETTINGS)  # a line of the table, or one that sets a variable
        if m.rng.random() < 0.3:
            return SPLIT + setting.variable.encode() + b"=" + token
        quoted = m.rng.choice((token, b'"' + token + b'"', b"[" + token + b', "a"]'))
        return item + f"\n{setting.path} = ".encode() + quoted

    def take(self, data, rng):
        text, _, variables = data.partition(SPLIT)
        environ = {"HOME": "/nowhere", "XDG_RUNTIME_DIR": "/nowhere/run"}
        for line in variables.replace(SPLIT, b"\n").splitlines():
            name, _, value = line.decode("utf-8", "surrogateescape").partition("=")
            environ[name] = value
        environ.pop("SCUTTLED_CONFIG", None)
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / "c.toml"
            path.write_bytes(text)
            try:
                loaded = config.load(environ, file=str(path))
            except (ConfigError, UsageError) as error:
                places = (str(path), "SCUTTLED_", "control.socket")
                check_message(error.message, most=1 << 21, any_of=places)
                return
            try:
                config.check_listen(loaded.config, has_tls=False)
            except (ConfigError, Unavailable) as error:
                check_message(error.message, most=100_000, any_of=("listen",))
            written = "\n".join(f"{key} = {value}" for key, value, _ in loaded.settings())
            if re.search("[\udc80-\udcff]", written):
                return  # a name in the environment that is no UTF-8, which TOML can't hold
            path.write_text(written, encoding="utf-8")
            again = config.load({}, file=str(path))
            assert again.config == loaded.config, "as shown it is another configuration"


def test_a_configuration_is_understood_or_refused_with_its_place():
    ConfigTarget().fuzz()
