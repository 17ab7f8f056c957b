# Three nodes that join with one token. Each node's name is derived from its pod's name.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: greeter
spec:
  replicas: 3
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      app.kubernetes.io/name: greeter
  template:
    metadata:
      labels:
        app.kubernetes.io/name: greeter
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: greeter
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Keep this period at least 25 s above --drain.
      terminationGracePeriodSeconds: 50
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Without this policy, every start would open the private files on a persistent volume to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: agents
          image: agentbus-app:1
          command: [agentbus, run, --heal, --drain, "15", --monitor, "0.0.0.0:9464", --log-format, json, "app:Greeter"]
          env:
            - {name: AGENTBUS_JOIN, value: /etc/agentbus/join-token}
          ports:
            - {name: monitor, containerPort: 9464}
          # The node opens this port only after it has joined the realm.
          startupProbe:
            httpGet: {path: /healthz, port: monitor}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            httpGet: {path: /healthz, port: monitor}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: monitor}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: join, mountPath: /etc/agentbus, readOnly: true}
            # The identity is stored here, so a restarted container keeps its key.
            - {name: state, mountPath: /var/lib/agentbus}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: join
          secret:
            secretName: agentbus-join
            defaultMode: 0440
        - name: state
          emptyDir: {}
        - name: tmp
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: greeter
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: greeter
