apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateway
  labels: {app.kubernetes.io/name: gateway}
spec:
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: gateway}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: 5  # time to join the cluster
  template:
    metadata:
      labels: {app.kubernetes.io/name: gateway}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false  # variables of Services must not change the configuration
      # Longer than preStop and server.drain_timeout_ms together.
      terminationGracePeriodSeconds: 140
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: gateway}}
          matchLabelKeys: [pod-template-hash]  # spreads the new pods of a rollout evenly
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: gateway}}
          matchLabelKeys: [pod-template-hash]  # spreads the new pods of a rollout evenly
      containers:
        - name: gateway
          image: gateway:latest  # make docker
          imagePullPolicy: IfNotPresent
          args: ["-config", "/etc/gateway/config.yaml"]
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9901}
            - {name: gossip, containerPort: 7946}
          env:
            - {name: GATEWAY_ENV, value: production}
            - {name: REDIS_ADDR, value: "redis:6379"}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: CLUSTER_ADVERTISE, value: "$(POD_IP):7946"}  # IPv6: "[$(POD_IP)]:7946"
          envFrom:
            - secretRef: {name: gateway}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {cpu: "2", memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # The pod serves requests until load balancers have noticed that it is terminating.
            preStop: {sleep: {seconds: 5}}
          volumeMounts:
            - {name: config, mountPath: /etc/gateway, readOnly: true}  # a subPath would not be updated
      volumes:
        - name: config
          configMap: {name: gateway}
