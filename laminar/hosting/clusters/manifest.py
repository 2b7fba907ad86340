"""Kubernetes manifest of a job: an Indexed Job, a headless Service, and the key's Secret."""

from __future__ import annotations

import json
import os
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from laminar.hosting.agents.capacity import HAND_OVER_MAX_S
from laminar.support.redaction import without_secrets

PORT: Final = 7946
KEYS: Final = "/etc/laminar"
SCRATCH: Final = "/var/tmp"
SCRATCH_BYTES: Final = 8 << 30
USER: Final = 65532
"""The default user and group of pods; that of the project's Dockerfile."""

SECRET: Final = """\
apiVersion: v1
kind: Secret
metadata:
  name: {secret}
  labels:
    laminar-job: {name}
immutable: true
{section}:
  {entries}
---
"""

MANIFEST: Final = """\
apiVersion: v1
kind: Service
metadata:
  name: {name}
  labels:
    laminar-job: {name}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    batch.kubernetes.io/job-name: {name}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {name}
  labels:
    laminar-job: {name}
spec:
  completionMode: Indexed
  completions: {pods}
  parallelism: {pods}
  backoffLimit: {pods}
  successPolicy:
    rules:
      - succeededIndexes: "0"
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
      - action: FailJob
        onExitCodes:
          containerName: laminar
          operator: In
          values: [1, 2, 3]
  template:
    spec:
      subdomain: {name}
      serviceAccountName: {account}
      restartPolicy: Never
      terminationGracePeriodSeconds: {grace_s}
      securityContext: {pod_security}
      containers:
        - name: laminar
          image: {image}
          command: {command}
          securityContext: {container_security}
          env:
            - name: LAMINAR_KEYS_FILE
              value: {keys}/keys
{variables}\
          envFrom: {secrets}
          resources:
            requests: {requests}
          volumeMounts:
            - name: keys
              mountPath: {keys}
              readOnly: true
{mounts}\
      volumes:
        - name: keys
          secret:
            secretName: {secret}
            defaultMode: 288  # 0440: root owns the file, and the pod reads it through fsGroup
{volumes}\
"""

VARIABLE: Final = """\
            - name: {variable}
              valueFrom:
                secretKeyRef:
                  name: {secret}
                  key: {variable}
"""
MOUNT: Final = """\
            - name: data-{number}
              mountPath: {path}
"""
VOLUME: Final = """\
        - name: data-{number}
          {source}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """A claim that all pods mount."""

    claim: str
    path: str


def manifest(
    name: str,
    image: str,
    command: Sequence[str],
    key: bytes | str,
    pods: int,
    *,
    cpus: int = 1,
    memory_bytes: int | None = None,
    scratch_bytes: int = SCRATCH_BYTES,
    volumes: Sequence[Volume] = (),
    secrets: Sequence[str] = (),
    account: str = "default",
    user: tuple[int, int] = (USER, USER),
    port: int = PORT,
) -> str:
    """YAML for ``kubectl apply``: ``pods`` pods that run ``command`` and share ``key``.

    Each pod requests ``cpus``, and ``memory_bytes`` if given. It runs under the service
    ``account``, with the keys of ``secrets`` as environment variables, and as ``user``, a UID and a
    GID. A ``key`` that is a string names an existing Secret. The driver listens on ``port``.
    """
    requests = {"cpu": str(cpus), **({"memory": str(memory_bytes)} if memory_bytes else {})}
    where = ["--on", "kubernetes", "--advertise", f"{name}-0.{name}:{port}"]
    sources = {
        volume.path: f"persistentVolumeClaim: {_yaml({'claimName': volume.claim})}"
        for volume in volumes
    }
    if SCRATCH not in map(os.path.normpath, sources):
        sources[SCRATCH], requests["ephemeral-storage"] = "emptyDir: {}", str(scratch_bytes)
    if isinstance(key, str):
        secret, head = key, ""
    else:
        # Named after its content, so that a second manifest cannot replace a running Job's key.
        secret = f"{name}-{sha256(key).hexdigest()[:10]}"
        head = _secret(name, secret, "stringData", {"keys": key})
    end = options_end(command)
    words, private = _container_command([*command[:end], *where, *command[end:]])
    arguments = f"{name if isinstance(key, str) else secret}-arguments"
    if private:
        head += _secret(name, arguments, "data", private)
    pod_security, container_security = _security_contexts(*user)
    return head + MANIFEST.format(
        name=_yaml(name),
        secret=_yaml(secret),
        pod_security=_yaml(pod_security),
        container_security=_yaml(container_security),
        pods=pods,
        grace_s=HAND_OVER_MAX_S,
        image=_yaml(image),
        command=_yaml(words),
        variables="".join(
            VARIABLE.format(variable=variable, secret=_yaml(arguments)) for variable in private
        ),
        requests=_yaml(requests),
        keys=KEYS,
        account=_yaml(account),
        secrets=_yaml([{"secretRef": {"name": secret_name}} for secret_name in secrets]),
        mounts="".join(MOUNT.format(number=n, path=_yaml(path)) for n, path in enumerate(sources)),
        volumes="".join(
            VOLUME.format(number=n, source=text) for n, text in enumerate(sources.values())
        ),
    )


def options_end(command: Sequence[str]) -> int:
    """Where options can be added to a command: after ``--``, they would be inputs."""
    return command.index("--") if "--" in command else len(command)


def _container_command(command: Sequence[str]) -> tuple[list[str], dict[str, bytes]]:
    """Words that Kubernetes expands to ``command``, and variables for those with credentials."""
    words, private = [], {}
    for number, word in enumerate(command):
        if without_secrets(word) == word:
            words.append(word.replace("$", "$$"))  # or $(NAME) would become a variable's value
        else:
            private[f"ARGUMENT_{number}"] = word.encode()
            words.append(f"$(ARGUMENT_{number})")
    return words, private


def _secret(job: str, name: str, section: str, values: Mapping[str, bytes]) -> str:
    entries = "\n  ".join(
        f"{key}: {_yaml(b64encode(value).decode())}" for key, value in values.items()
    )
    return SECRET.format(name=_yaml(job), secret=_yaml(name), section=section, entries=entries)


def _security_contexts(uid: int, gid: int) -> tuple[dict[str, object], dict[str, object]]:
    """Pod and container contexts for the "restricted" Pod Security level; root cannot meet it."""
    if uid == 0:
        return {"runAsUser": 0, "runAsGroup": gid}, {}
    pod = {
        "runAsNonRoot": True,
        "runAsUser": uid,
        "runAsGroup": gid,
        "fsGroup": gid,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    return pod, {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def _yaml(value: object) -> str:
    """JSON is valid YAML, except for surrogate pairs and raw control characters or line breaks."""
    text = json.dumps(value, ensure_ascii=False)
    return "".join(char if char.isprintable() else f"\\U{ord(char):08x}" for char in text)
