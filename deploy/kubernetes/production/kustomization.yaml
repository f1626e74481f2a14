apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: gateway
resources:
  - namespace.yaml
  - ../base
  - autoscaler.yaml
images:
  - {name: gateway, newName: ghcr.io/go-api-gateway-pro/gateway, newTag: "1.0.0"}
patches:
  # The Secret is created separately. The placeholders must not overwrite it.
  - patch: |
      $patch: delete
      apiVersion: v1
      kind: Secret
      metadata: {name: gateway}
  # The autoscaler sets the number of pods.
  - target: {kind: Deployment, name: gateway}
    patch: |
      - {op: remove, path: /spec/replicas}
