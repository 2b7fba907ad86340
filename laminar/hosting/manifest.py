"""Manifest of a job on Kubernetes: an Indexed Job, a Service that names its pods, and their key."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

PORT: Final = 7946
KEYS: Final = "/etc/laminar"

MANIFEST: Final = """\
apiVersion: v1
kind: Secret
metadata:
  name: {name}
stringData:
  keys: {key}
---
apiVersion: v1
kind: Service
metadata:
  name: {name}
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
      containers:
        - name: laminar
          image: {image}
          command: {command}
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
            secretName: {name}
            defaultMode: 256  # 0400: keys are for their owner only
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
    key: bytes,
    pods: int,
    *,
    memory_bytes: int | None = None,
    volumes: Sequence[Volume] = (),
    secrets: Sequence[str] = (),
    account: str = "default",
) -> str:
    """YAML for ``kubectl apply``: ``pods`` pods run ``command``, and know ``key``.

    Each asks for a CPU, and for ``memory_bytes`` if that is known. It runs as the service
    ``account``, with the keys of ``secrets`` as environment variables.
    """
    requests = {"cpu": "1", **({"memory": str(memory_bytes)} if memory_bytes else {})}
    where = ["--on", "kubernetes", "--advertise", f"{name}-0.{name}:{PORT}"]
    numbered = list(enumerate(volumes))
    # What JSON calls a text, a list or an object, YAML does, too.
    return MANIFEST.format(
        name=json.dumps(name),
        key=json.dumps(b64encode(key).decode()),
        pods=pods,
        image=json.dumps(image),
        command=json.dumps([*command, *where]),
        requests=json.dumps(requests),
        keys=KEYS,
        account=json.dumps(account),
        secrets=json.dumps([{"secretRef": {"name": secret}} for secret in secrets]),
        mounts="".join(MOUNT.format(number=n, path=json.dumps(it.path)) for n, it in numbered),
        volumes="".join(VOLUME.format(number=n, claim=json.dumps(it.claim)) for n, it in numbered),
    )
