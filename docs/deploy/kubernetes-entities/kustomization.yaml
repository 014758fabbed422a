# kubectl apply -k docs/deploy/kubernetes-entities: like docs/deploy/kubernetes-agents, but each server has a
# sidecar that runs an application of entities. docs/deploy/kubernetes-shop adds HTTP and backups. You provide:
# - your entity types in grid.toml, and the image of the Containerfile;
# - the ConfigMap chatroom-app, with your code as app.py. An update of it replaces only the workers;
# - the Secret chatroom-admin, as in docs/operating/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes-agents]
generatorOptions: {disableNameSuffixHash: true}
configMapGenerator:
  - name: chatroom
    behavior: replace
    files: [grid.toml]
patches:
  - target: {kind: StatefulSet, name: chatroom}
    patch: |
      # The sidecar needs no probe: its server is not ready without it.
      - op: add
        path: /spec/template/spec/containers/-
        value:
          name: app
          image: chatroom-app:0.2.0
          args: [run, /app/app.py, --grid, /etc/chatroom/grid.toml, --id-from-hostname, --log-format, json]
          env:
            - {name: CHATROOM_TLS_CA, value: /admin/chatroom-ca.pem}
            - {name: CHATROOM_TLS_CERT, value: /admin/chatroom-client-admin.pem}
            - {name: CHATROOM_TLS_KEY, value: /admin/chatroom-client-admin.key}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: grid, mountPath: /etc/chatroom, readOnly: true}
            - {name: admin, mountPath: /admin, readOnly: true}
            - {name: app, mountPath: /app, readOnly: true}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: admin
          secret: {secretName: chatroom-admin, defaultMode: 0440}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: app
          configMap: {name: chatroom-app}
