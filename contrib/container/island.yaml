# Engines, each with godwitd as its sidecar; a pod is an island. Kubernetes 1.29 or later.
# contrib/docs/operations.md says what to fill in.
apiVersion: v1
kind: ConfigMap
metadata: {name: godwit-island}
data:
  godwit.conf: |
    [host]
    name = @NAME@
    region = @REGION@
    island = @NAME@
    state = /var/lib/godwit
    run = /run/godwit
    # Running requests may finish for this long when the pod is terminated.
    stop_wait = 85s
    [network]
    control = @POD_IP@:7601
    bulk = @POD_IP@:7602
    [monitor]
    listen = @POD_IP@:7600
    [serve]
    # For another precision than the first, add its name, as in my-model.fp8.
    policy = my-model
    group = yes
    # The daemon fetches the model while the engine's image is pulled, but does not unpack it.
    streams = yes
    [gate]
    listen = @POD_IP@:8100
    engine = 127.0.0.1:8000
    kind = sglang
    [log]
    form = json
---
apiVersion: v1
kind: Service
metadata: {name: rollout}
spec:
  selector: {app: rollout}
  ports: [{name: gate, port: 8100}]
---
# Compiled kernels and the self-test's verdict. All pods share them, so only the first start of an engine compiles.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: rollout-cache}
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 50Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: rollout}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: rollout}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: rollout}
spec:
  serviceName: rollout
  # There is no `replicas`, so that applying this file again does not undo what an autoscaler has done.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: rollout}}
  template:
    metadata:
      labels: {app: rollout}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7600"}
    spec:
      automountServiceAccountToken: false
      # stop_wait, 5 s to hand over the other requests, 45 s for the engine to end, and the rest for the daemon.
      terminationGracePeriodSeconds: 150
      # The daemon watches the engine's process.
      shareProcessNamespace: true
      # By the default policy every start would make the host's key readable for the group, which godwitd refuses.
      securityContext: {fsGroup: 7600, fsGroupChangePolicy: OnRootMismatch}
      initContainers:
        - name: godwitd
          image: godwit:0.6.0
          restartPolicy: Always
          command:
            - sh
            - -ec
            - |
              name=$REGION-$POD_NAME
              # A name has at most 63 bytes. A longer one keeps its start and its end, with a digest of the whole between them.
              if [ ${#name} -gt 63 ]; then
                name=`printf '%.40s-%.12s-%s' "$name" "$(echo "$name" | sha256sum)" "$(printf %s "$name" | tail -c 9)"`
              fi
              sed "s/@POD_IP@/$POD_IP/; s/@REGION@/$REGION/; s/@NAME@/$name/" /etc/godwit/godwit.conf >/run/godwit/godwit.conf
              # Without this token, the gate answers only the pod itself and the pool.
              if [ -e /run/credentials/gate.token ]; then
                printf '[gate]\ntoken_file = /run/credentials/gate.token\n' >>/run/godwit/godwit.conf
              fi
              exec godwitd --config /run/godwit/godwit.conf
          env:
            - {name: REGION, value: us-east}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CREDENTIALS_DIRECTORY, value: /run/credentials}
          ports:
            - {name: monitor, containerPort: 7600}
            - {name: control, containerPort: 7601}
            - {name: bulk, containerPort: 7602}
            - {name: gate, containerPort: 8100}
          # Not /readyz: the engine starts only after this probe, and without an engine the host is never ready.
          startupProbe: {httpGet: {path: /livez, port: 7600}, periodSeconds: 1, failureThreshold: 600}
          livenessProbe: {httpGet: {path: /livez, port: 7600}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: 7600}, periodSeconds: 2}
          resources: {requests: {cpu: "1", memory: 1Gi}}
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: state, mountPath: /var/lib/godwit}
            - {name: run, mountPath: /run/godwit}
            - {name: config, mountPath: /etc/godwit, readOnly: true}
            - {name: credentials, mountPath: /run/credentials, readOnly: true}
      containers:
        - name: engine
          image: my-engine:1
          # It restarts an engine that fails, hangs or needs other files, so this container has no probe. It drains the gate
          # at SIGTERM, which the sidecar gets only when this container has ended. Add the engine's own options at the end.
          command: [godwit, serve, --run, /run/godwit, sglang, --served-model-name, my-model]
          terminationMessagePolicy: FallbackToLogsOnError
          # The engines, Triton, FlashInfer, DeepGEMM, CUDA and Godwit keep their caches below HOME. Inductor would use /tmp.
          env:
            - {name: HOME, value: /cache}
            - {name: TORCHINDUCTOR_CACHE_DIR, value: /cache/inductor}
          resources: {limits: {nvidia.com/gpu: "1"}}
          # Neither root nor the daemon's user, who could read its key.
          securityContext: {runAsUser: 1000, allowPrivilegeEscalation: false}
          volumeMounts:
            - {name: state, mountPath: /var/lib/godwit, readOnly: true}
            - {name: run, mountPath: /run/godwit, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
            - {name: cache, mountPath: /cache}
      volumes:
        # Several GPUs need more shared memory than a container's 64 MiB.
        - {name: shm, emptyDir: {medium: Memory}}
        # Without a storage class that has ReadWriteMany, use `emptyDir: {}`. Each new pod then compiles for minutes.
        - {name: cache, persistentVolumeClaim: {claimName: rollout-cache}}
        - {name: run, emptyDir: {}}
        - {name: config, configMap: {name: godwit-island}}
        - {name: credentials, secret: {secretName: godwit-island, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 500Gi}}
