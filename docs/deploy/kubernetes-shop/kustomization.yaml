# kubectl apply -k docs/deploy/kubernetes-shop: the example shop on three servers, with HTTPS and nightly
# backups. It needs Kubernetes 1.29, and the image and the Secrets of docs/operating/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes-agents, service.yaml, backup.yaml, admin.yaml]
generatorOptions: {disableNameSuffixHash: true}
configMapGenerator:
  - name: chatroom
    behavior: replace
    files: [grid.toml]
patches:
  # The server becomes a sidecar, which stops after the application, so running calls can still commit.
  - target: {kind: StatefulSet, name: chatroom}
    patch: |
      - {op: move, from: /spec/template/spec/containers, path: /spec/template/spec/initContainers}
      - {op: add, path: /spec/template/spec/initContainers/0/restartPolicy, value: Always}
      - {op: replace, path: /spec/template/spec/initContainers/0/image, value: "chatroom-shop:0.2.0"}
      - {op: replace, path: /spec/template/spec/initContainers/0/readinessProbe/exec/command/0, value: chatroom}
      - {op: replace, path: /spec/template/spec/initContainers/0/livenessProbe/exec/command/0, value: chatroom}
  - path: app.yaml
  - target: {kind: Service, name: chatroom}
    patch: |
      - {op: add, path: /spec/ports/-, value: {name: app-metrics, port: 9101}}
  # Not every network plugin finds the ports of a sidecar by their names.
  - target: {kind: NetworkPolicy, name: chatroom}
    patch: |
      - {op: replace, path: /spec/ingress/0/ports, value: [{port: 3000}]}
      - {op: replace, path: /spec/ingress/1/ports, value: [{port: 10000}]}
      - {op: replace, path: /spec/ingress/2/ports, value: [{port: 8443}, {port: 9100}, {port: 9101}]}
