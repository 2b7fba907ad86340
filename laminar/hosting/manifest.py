"""Kubernetes manifest of a job: an Indexed Job, a headless Service, and the key's Secret."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

PORT: Final = 7946
KEYS: Final = "/etc/laminar"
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
stringData:
  keys: {key}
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
      securityContext: {pod_security}
      containers:
        - name: laminar
          image: {image}
          command: {command}
          securityContext: {container_security}
          env:
            - name: LAMINAR_KEYS_FILE
              value: {keys}/keys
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

MOUNT: Final = """\
            - name: data-{number}
              mountPath: {path}
"""
VOLUME: Final = """\
        - name: data-{number}
          persistentVolumeClaim:
            claimName: {claim}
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
    numbered = list(enumerate(volumes))
    if isinstance(key, str):
        secret, head = key, ""
    else:
        # Named after its content, so that a second manifest cannot replace a running Job's key.
        secret = f"{name}-{sha256(key).hexdigest()[:10]}"
        head = SECRET.format(
            name=_yaml(name), secret=_yaml(secret), key=_yaml(b64encode(key).decode())
        )
    pod_security, container_security = _security_contexts(*user)
    return head + MANIFEST.format(
        name=_yaml(name),
        secret=_yaml(secret),
        pod_security=_yaml(pod_security),
        container_security=_yaml(container_security),
        pods=pods,
        image=_yaml(image),
        command=_yaml([*command, *where]),
        requests=_yaml(requests),
        keys=KEYS,
        account=_yaml(account),
        secrets=_yaml([{"secretRef": {"name": each}} for each in secrets]),
        mounts="".join(MOUNT.format(number=n, path=_yaml(it.path)) for n, it in numbered),
        volumes="".join(VOLUME.format(number=n, claim=_yaml(it.claim)) for n, it in numbered),
    )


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
    """JSON is valid YAML, except for its escaped surrogate pairs."""
    return json.dumps(value, ensure_ascii=False)
