# Three servers, each with nats-server and an enroller. README.md shows how to create the secret.
apiVersion: v1
kind: Service
metadata:
  name: agentbus
spec:
  clusterIP: None
  # The servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: agentbus-server
  ports:
    - {name: clients, port: 4222}
    - {name: cluster, port: 6222}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: agentbus
  labels:
    app.kubernetes.io/name: agentbus-server
spec:
  serviceName: agentbus
  replicas: 3
  # The first start needs all three servers.
  podManagementPolicy: Parallel
  # A server can be ready before it has caught up, so a rolling update could stop the next server too early.
  # README.md shows how to replace the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: agentbus-server
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agentbus-server
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: agentbus-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A server needs up to 15 s to move its clients to the other servers.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Without this policy, every start would make the server's private files writable for the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: server
          image: agentbus-app:1
          command: [agentbus, server, "/etc/agentbus/$(POD_NAME).agentbus.server", --data, /var/lib/agentbus/data]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: clients, containerPort: 4222}
            - {name: cluster, containerPort: 6222}
          # There is no liveness probe, because the command itself restarts nats-server and the enroller.
          readinessProbe:
            tcpSocket: {port: clients}
            # The disruption budget protects the other servers during this delay, so that this server can catch up.
            initialDelaySeconds: 60
            periodSeconds: 10
          resources:
            requests: {cpu: 500m, memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # Kubernetes does not update a subPath mount, so the pod mounts the whole secret.
            - {name: machines, mountPath: /etc/agentbus, readOnly: true}
            - {name: data, mountPath: /var/lib/agentbus}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: machines
          secret:
            secretName: agentbus-machines
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # A server stores up to 16 GiB by default, and a repair needs a second copy. Both copies together stay
          # below 80% of this size, where the warning about a nearly full disk starts.
          requests: {storage: 50Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: agentbus
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agentbus-server
