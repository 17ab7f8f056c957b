# The whole deployment, except for its secrets. README.md shows how to create them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - servers.yaml
  - agents.yaml
  - dashboard.yaml
  - prometheus.yaml
  - backup.yaml
images:
  # Set newName and newTag to the image in your registry.
  - name: agentbus-app
    newName: agentbus-app
    newTag: "1"
