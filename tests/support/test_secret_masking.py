"""A report loses its secrets, and keeps what a reader needs."""

import json
import random
import string
from urllib.parse import urlencode

import pytest

from laminar.storage.cloud.failures import AZURE_REMEDY
from laminar.support.secret_masking import for_sharing, secret_values

VARIABLES = "DB_PASS STRIPE_KEY PGPASSWORD SMTP_PW GITHUB_PAT REDIS_AUTH SSH_PASSPHRASE API_KEY_2"
NAMES = f"{VARIABLES} password Password db_pass apiKey X-Api-Key client_secret Authorization token"


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES.split())
def test_the_value_of_a_secret_name_is_masked_in_every_notation(name):
    rng = random.Random(name)
    for _ in range(30):
        middle = "".join(rng.choices(string.ascii_letters + "!#$%*+/@^~.:;&", k=rng.randrange(9)))
        value = f"Q7{middle}Z9"
        quoted = {name: f"Q7 '\"\\{middle} Z9"}
        texts = [f"{name}{separator}{value}" for separator in ("=", ":", ": ", " = ", " => ")]
        texts += [json.dumps(quoted), repr(quoted), json.dumps(json.dumps({name: value}))]
        texts += [urlencode(quoted), f"--{name} {value}", repr({name: value.encode()})]
        texts += [repr([f"--{name}", value]), f"app.db.{name} = 1{value}", f"{name} == '{value}'"]
        texts += [f"{name}: str = r'{value}'", f"{name}=SecretStr('{value}')"]
        for text in texts:
            shared = for_sharing(f"failed: {text} at line 3", ())
            assert "Q7" not in shared, text
            assert "Z9" not in shared, text
            assert name in shared
            assert shared.endswith(" at line 3")


@pytest.mark.parametrize(
    ("text", "shared"),
    [
        ("(type s3, key_id 'x', secret 'x''x')", "(type s3, key_id ***, secret ***)"),
        ("set s3_secret_access_key = 'x'", "set s3_secret_access_key = ***"),
        ("attach 'host=db password=x' as db", "attach 'host=db password=***' as db"),
        ("from 's3://key:x@lake/a?sig=x'", "from 's3://lake/a'"),
        ("Authorization: Basic eDp4", "Authorization: ***"),
        ("Authorization: SharedKey lake:x", "Authorization: ***"),
        ("Cookie: a=1; session=x sent", "Cookie: *** sent"),
        ("password='a\\' token='x'", "password=***"),
        ('password="""x"""', "password=***"),
        ("sent Bearer hunter2.abc", "sent Bearer ***"),
        ("url: /maps?q=1&key=x&page=2 (Caused", "url: /maps?q=1&key=***&page=2 (Caused"),
        ("GET /a?sig=x", "GET /a?sig=***"),
        ("Server=db;Pwd=x;Port=1", "Server=db;Pwd=***;Port=1"),
        ("stripe_key='sk_test_0123456789'", "stripe_key=***"),
        ("os.environ['DB_PASS'] = 'x'", "os.environ['DB_PASS'] = ***"),
        ("password='truncat", "password=***"),
        ("a -----BEGIN PRIVATE KEY-----\nx\n-----END PRIVATE KEY----- b", "a *** b"),
    ],
)
def test_only_the_secret_is_masked(text, shared):
    assert for_sharing(text, ()) == shared


@pytest.mark.parametrize(
    "text",
    [
        "select token, password from t where key = 'a' and customer_key = 7",
        "select token::text from a join b on a.token = b.token and A.DAY_KEY = B.DAY_KEY",
        "sorted(rows, key=len) raised KeyError: 'passenger'",
        "columns: ['token', 'name']",
        "NoCredentialsError: Unable to locate credentials",
        "lake/key=3/passes=2/part-0.parquet: hot key: 17",
        f"no credentials: {AZURE_REMEDY}",
    ],
)
def test_queries_and_remedies_are_kept(text):
    assert for_sharing(text, ()) == text


@pytest.mark.parametrize("name", VARIABLES.split())
@pytest.mark.parametrize("value", ["hunter2", "hunter2 /\\é\nx", "hunter2\n"])
def test_a_variable_is_masked_however_it_is_escaped(name, value):
    text = " ".join([value, repr(value), json.dumps(value), urlencode({"q": value})])
    assert "hunter2" not in for_sharing(text, secret_values({name: value}))


def test_other_variables_are_kept():
    variables = {"PWD": "/home/lake", "SORT_KEY": "customer_id", "MAX_TOKENS": "4096"}
    variables |= {
        "KEY_COLUMN": "user_id",
        "USE_AUTH": "true",
        "MONKEY": "chimpanzee",
        "PROXY_BYPASS": "localhost",
    }
    assert secret_values(variables) == []
    secrets = secret_values({"DATABASE_URL": "postgres://me:lake@db/shop"})
    assert for_sharing("lake lakes db", secrets) == "*** lakes db"


def test_a_variable_does_not_shield_the_value_after_it():
    assert for_sharing("password: x", secret_values({"DB_PASS": "password"})) == "***: ***"


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["a", "key", "token ", "token=", "key=", "password:'", " "])
def test_a_long_text_is_masked_without_backtracking(unit):
    assert for_sharing(unit * 30_000 + "\nend", ()).endswith("\nend")
