# kubectl apply -k docs/deploy/kubernetes; docs/operating/containers.md says how to create the certificates.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [chatroom.yaml]
# Servers reload grid.toml when it changes, so an edit should not replace the pods.
generatorOptions: {disableNameSuffixHash: true}
configMapGenerator:
  - name: chatroom
    files: [grid.toml]
