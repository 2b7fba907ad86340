"""Invariant: no thread gets a client or an error class of ``obstore`` while another imports it."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from laminar.storage.cloud import azure_blobs, clients, obstore_clients
from laminar.storage.cloud.conditional_object import ConditionalObject

USES = {
    "file": lambda: obstore_clients.client("s3://lake", {"aws_region": "us-east-1"}, {}),
    "store": lambda: clients.open_obstore("s3://lake?region=us-east-1"),
    "http": lambda: azure_blobs._http_client("http://127.0.0.1:1", None),
    "attempt": lambda: azure_blobs.attempt(int),
    "request": lambda: ConditionalObject("", "", "", int)._call(lambda *_: None),
}

def finds_it_complete(use):
    use()
    return "get" in vars(sys.modules["obstore"])

def pause_before_the_functions_exist(frame, event, argument):
    if frame.f_globals.get("__name__") != "obstore":
        return None
    if "store" in frame.f_globals and "get" not in frame.f_globals and not calls:
        calls.update({name: threads.submit(finds_it_complete, use) for name, use in USES.items()})
        wait(calls.values(), timeout=0.5)  # they are right to wait for this thread
    return pause_before_the_functions_exist

calls, threads = {}, ThreadPoolExecutor(len(USES))
sys.settrace(pause_before_the_functions_exist)
import obstore
sys.settrace(None)
print("complete:", *(name for name, call in calls.items() if call.result()))
"""


@pytest.mark.slow
def test_each_use_waits_for_the_import_of_another_thread():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert output.splitlines()[-1] == "complete: file store http attempt request"
