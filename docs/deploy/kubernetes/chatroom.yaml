apiVersion: v1
kind: Service
metadata:
  name: chatroom
  labels: {app: chatroom}
spec:
  clusterIP: None
  # Servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: chatroom}
  ports:
    - {name: links, port: 3000}
    - {name: clients, port: 10000}
    - {name: metrics, port: 9100}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chatroom
spec:
  serviceName: chatroom
  replicas: 3
  # A server is ready only once it is connected to its peers, so the pods must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: chatroom}
  template:
    metadata:
      labels: {app: chatroom}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: chatroom}
      containers:
        - name: chatroom
          image: chatroom:0.2.0
          args: [serve, --grid, /etc/chatroom/grid.toml, --watch-grid, --id-from-hostname]
          ports:
            - {name: links, containerPort: 3000}
            - {name: clients, containerPort: 10000}
            - {name: metrics, containerPort: 9100}
          readinessProbe:
            exec: {command: [/chatroom, health, "127.0.0.1:9100"]}
            periodSeconds: 2
            timeoutSeconds: 10
          livenessProbe:
            exec: {command: [/chatroom, health, --live, "127.0.0.1:9100"]}
            # A restart empties a chat's log, so the probe must tolerate a node that is merely busy.
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: grid, mountPath: /etc/chatroom, readOnly: true}
            - {name: certificates, mountPath: /certificates, readOnly: true}
      volumes:
        - name: grid
          configMap: {name: chatroom}
        - name: certificates
          secret: {secretName: chatroom-certificates, defaultMode: 0440}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chatroom
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: chatroom}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chatroom
spec:
  podSelector:
    matchLabels: {app: chatroom}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: links}]
      from:
        - podSelector:
            matchLabels: {app: chatroom}
    - ports: [{port: clients}]
      from:
        - podSelector:
            matchLabels: {chatroom-client: "true"}
        # A supervisor takes tasks from all servers, and fails over to them.
        - podSelector:
            matchLabels: {app: chatroom}
    # Prometheus, wherever it runs.
    - ports: [{port: metrics}]
