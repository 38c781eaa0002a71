# A long-running service on five identical pods without persistent volumes; see ../README.md.
apiVersion: v1
kind: Service
metadata:
  name: service
spec:
  clusterIP: None # the name resolves to the addresses of all pods
  publishNotReadyAddresses: true # peers must find each other before they are ready
  selector: { app: service }
  ports:
    - { name: peers, port: 7400, protocol: UDP }
    - { name: clients, port: 7401, protocol: UDP }
    - { name: http, port: 7402, protocol: TCP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: service
spec:
  maxUnavailable: 1 # a new pod counts as unavailable until all actors have their copies
  selector:
    matchLabels: { app: service }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: service
spec:
  replicas: 5
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } # each new pod takes the name of the pod that it replaces
  selector:
    matchLabels: { app: service }
  template:
    metadata:
      labels: { app: service }
    spec:
      terminationGracePeriodSeconds: 150 # longer than the drain
      affinity:
        podAntiAffinity: # one peer per node, so that they fail independently
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: service }
      tolerations: # the default is 300 seconds; leases make an early replacement safe
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10 }
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10 }
      automountServiceAccountToken: false
      enableServiceLinks: false # a service named standin would define STANDIN_... variables
      securityContext: { runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001 }
      containers:
        - name: peer
          image: registry.example/your-program:1 # built with ../docker/Dockerfile
          env:
            - { name: STANDIN_TOKEN_FILE, value: "/etc/standin/token" }
            - { name: STANDIN_CONTACTS, value: "service" }
            - { name: STANDIN_PEERS, value: "5" }
            - { name: STANDIN_DATA_DIR, value: "/var/lib/standin/data" }
            - { name: STANDIN_HTTP, value: "0.0.0.0:7402" }
            - { name: STANDIN_FAILOVER_AFTER, value: "30s" } # actors continue if no replacement arrives
            - { name: STANDIN_GIVE_UP_AFTER, value: "never" } # an exit would only restart the container
            - { name: STANDIN_JOB_EXIT_STATUS, value: "true" }
          ports:
            - { name: peers, containerPort: 7400, protocol: UDP }
            - { name: clients, containerPort: 7401, protocol: UDP }
            - { name: http, containerPort: 7402, protocol: TCP }
          startupProbe: # allows 10 minutes to open a large data directory
            httpGet: { path: /health/live, port: http }
            periodSeconds: 5
            timeoutSeconds: 6
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            timeoutSeconds: 6 # the peer itself waits up to 5 seconds for its threads
            failureThreshold: 6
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
          secret: { secretName: service-token, defaultMode: 288 } # 0440
        - name: data
          emptyDir: {}
