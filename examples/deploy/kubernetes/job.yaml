# A job that ends, on five identical pods. Requires Kubernetes 1.31 or later; see ../README.md.
apiVersion: v1
kind: Service
metadata:
  name: job
spec:
  clusterIP: None # the name resolves to the addresses of all pods
  publishNotReadyAddresses: true # peers must find each other before they are ready
  selector: { app: job }
  ports:
    - { name: peers, port: 7400, protocol: UDP }
    - { name: clients, port: 7401, protocol: UDP }
    - { name: http, port: 7402, protocol: TCP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: job
spec:
  minAvailable: 4 # all pods but one; Kubernetes does not support maxUnavailable for a Job
  selector:
    matchLabels: { app: job }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: job
spec:
  parallelism: 5
  completions: 5
  completionMode: Indexed # required by successPolicy
  # Status 0 means that the whole job has finished. A pod that starts after that would wait forever.
  successPolicy:
    rules:
      - succeededCount: 1
  # Limits lost pods and, separately, container restarts. There is no podFailurePolicy, because with one Kubernetes
  # does not replace a pod whose node is unreachable.
  backoffLimit: 25
  template:
    metadata:
      labels: { app: job }
    spec:
      restartPolicy: OnFailure # a crashed program restarts on its data directory
      terminationGracePeriodSeconds: 150 # longer than the drain
      affinity:
        podAntiAffinity: # one peer per node, so that they fail independently
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: job }
      tolerations: # the default is 300 seconds; leases make an early replacement safe
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10 }
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10 }
      automountServiceAccountToken: false
      enableServiceLinks: false # a service named standin would define STANDIN_... variables
      securityContext: { runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001 }
      containers:
        - name: peer
          image: registry.example/your-program:1 # built with ../docker/Dockerfile
          # A blocked program exits with 69. That uses up backoffLimit, and a failed Job deletes its pods' data. So the
          # status reaches Kubernetes only if there are savepoints. Put the program's arguments in `args`.
          command:
            - sh
            - -c
            - |
              trap 'stopping=yes; kill "$pid"' TERM
              while [ -z "$stopping" ]; do
                "$@" &
                pid=$!
                wait "$pid"
                status=$?
                [ -z "$stopping" ] || { wait "$pid"; exit; }
                [ "$status" = 69 ] && [ -z "$STANDIN_SAVEPOINTS" ] || exit "$status"
                echo "the program gave up; restarting it, because the job has no savepoints" >&2
                sleep 1
              done
              exit 143
            - supervise
            - /usr/local/bin/program
          env:
            - { name: STANDIN_TOKEN_FILE, value: "/etc/standin/token" }
            - { name: STANDIN_CONTACTS, value: "job" }
            - { name: STANDIN_PEERS, value: "5" }
            - { name: STANDIN_DATA_DIR, value: "/var/lib/standin/data" }
            - { name: STANDIN_HTTP, value: "0.0.0.0:7402" }
            - { name: STANDIN_FAILOVER_AFTER, value: "30s" } # actors continue if no replacement arrives
            # To survive the loss of all pods, with the Cargo feature `savepoints`; see docs/operate/savepoints.md:
            # - { name: STANDIN_SAVEPOINTS, value: "s3://your-bucket/your-job" }
            - { name: STANDIN_GIVE_UP_AFTER, value: "30m" }
            - { name: STANDIN_JOB_EXIT_STATUS, value: "true" }
          ports:
            - { name: peers, containerPort: 7400, protocol: UDP }
            - { name: clients, containerPort: 7401, protocol: UDP }
            - { name: http, containerPort: 7402, protocol: TCP }
          # There is no liveness probe: the port closes when the job finishes, and `main` may still have work to do.
          readinessProbe:
            httpGet: { path: /health/ready, port: http }
            periodSeconds: 2
            timeoutSeconds: 6
          lifecycle:
            preStop:
              exec: { command: [standin, drain, --within, 2m] }
          resources: # the CPU limit is also the number of concurrent tasks
            requests: { cpu: "2", memory: 2Gi }
            limits: { cpu: "2", memory: 2Gi }
          volumeMounts:
            - { name: token, mountPath: /etc/standin, readOnly: true }
            - { name: data, mountPath: /var/lib/standin }
      volumes:
        - name: token
          secret: { secretName: job-token, defaultMode: 288 } # 0440
        - name: data
          emptyDir: {}
