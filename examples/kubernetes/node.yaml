# A three-node cluster that runs `laminar node`. Create the key first:
#
#   laminar keys new laminar.keys
#   kubectl create secret generic laminar --from-file=keys=laminar.keys
#   kubectl apply -f node.yaml
#
# Probes and Prometheus need no token. Commands in a pod derive theirs from the key:
#
#   kubectl exec laminar-0 -- laminar members
#   kubectl exec laminar-0 -- laminar keys link    # open it while the next command runs
#   kubectl port-forward laminar-0 7947
apiVersion: v1
kind: Service
metadata:
  name: laminar
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: laminar
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: laminar
spec:
  serviceName: laminar
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: laminar
  template:
    metadata:
      labels:
        app: laminar
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: node
          image: laminar:0.8.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: LAMINAR_KEYS_FILE
              value: /etc/laminar/keys
          command:
            - laminar
            - node
            - --id=$(POD)
            - --listen=0.0.0.0:7946
            - --advertise=$(POD).laminar:7946
            - --seed=laminar-0.laminar:7946
            - --seed=laminar-1.laminar:7946
            - --admin=0.0.0.0:7947
            - --admin-allow-remote
          readinessProbe:
            httpGet:
              path: /readyz
              port: 7947
          volumeMounts:
            - name: keys
              mountPath: /etc/laminar
              readOnly: true
      volumes:
        - name: keys
          secret:
            secretName: laminar
            defaultMode: 288 # 0440: root owns the file, and the pod reads it through fsGroup
