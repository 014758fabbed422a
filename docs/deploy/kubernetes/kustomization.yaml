# kubectl apply -k docs/deploy/kubernetes; docs/operating/containers.md says how to create the certificates.
# The image is that of docs/deploy/container/Containerfile. Without a registry, name it
# docker.io/library/chatroom:0.2.0, and load it into the nodes, for example with `kind load image-archive`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [chatroom.yaml]
# Servers reload grid.toml when it changes, so an edit should not replace the pods.
generatorOptions: {disableNameSuffixHash: true}
configMapGenerator:
  - name: chatroom
    files: [grid.toml]
