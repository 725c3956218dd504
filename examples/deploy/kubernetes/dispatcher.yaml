# Three nodes on PostgreSQL, which deliver to SQS. See docs/deployment.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dispatcher
data:
  dispatcher.toml: |
    [http]
    # Time for the load balancer to stop routing to a terminating pod.
    drain_delay_ms = "20s"

    [admin]
    # Prometheus scrapes /metrics here. No Service exposes this port.
    ip = "0.0.0.0"
    auth.tokens = [{ id = "ops", token = "${ADMIN_TOKEN}" }]

    [store]
    # The password is in PGPASSWORD.
    # If the server uses a private CA, mount the CA's certificate, and add sslrootcert to this URL
    # and to the one in schema.yaml.
    url = "postgres://dispatcher@db.example.com/hooks?sslmode=verify-full"

    [claim_check]
    url = "s3://example-hooks/claims"
    ip = "0.0.0.0"
    # For your own consumers: this token reads the bodies of every tenant.
    # They fetch bodies from http://dispatcher:4001, or from your public host name.
    auth.tokens = [{ id = "consumers", token = "${CLAIMS_TOKEN}" }]

    [managed_sinks]
    # A sink added through the API needs its own keys, or a role with an external id.
    allow_host_identity = false

    [sources.github]
    provider = "github"
    secret = "${GITHUB_SECRET}"
    on_verify_failure = "quarantine"
    sinks = ["main"]

    [sinks.main]
    kind = "sqs"
    queue_url = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks"
---
# Bind this account to an AWS role with the policy in docs/aws.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: dispatcher
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: dispatcher
spec:
  replicas: 3
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: dispatcher
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dispatcher
    spec:
      serviceAccountName: dispatcher
      enableServiceLinks: false
      # http.drain_delay_ms plus 35 seconds.
      terminationGracePeriodSeconds: 55
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: dispatcher
      containers:
        - name: dispatcher
          image: registry.example.com/dispatcher:0.3.0
          args: [serve, --config=/etc/dispatcher/dispatcher.toml]
          env:
            - name: AWS_REGION
              value: us-east-1
          envFrom:
            # PGPASSWORD, ADMIN_TOKEN, CLAIMS_TOKEN and GITHUB_SECRET.
            - secretRef:
                name: dispatcher
          ports:
            - name: webhooks
              containerPort: 4000
            - name: claims
              containerPort: 4001
            - name: admin
              containerPort: 4002
          # `serve` waits up to 60 seconds for the database before it listens.
          startupProbe:
            httpGet:
              path: /health
              port: webhooks
            periodSeconds: 2
            failureThreshold: 45
          readinessProbe:
            httpGet:
              path: /ready
              port: webhooks
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 3
          # Not /ready: a restart does not fix a database outage.
          livenessProbe:
            httpGet:
              path: /health
              port: webhooks
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/dispatcher
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: dispatcher
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dispatcher
spec:
  maxUnavailable: 1
  # During a database outage no pod is ready, which would otherwise block node drains.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: dispatcher
---
apiVersion: v1
kind: Service
metadata:
  name: dispatcher
spec:
  selector:
    app.kubernetes.io/name: dispatcher
  ports:
    - name: webhooks
      port: 80
      targetPort: webhooks
    - name: claims
      port: 4001
      targetPort: claims
---
# For the AWS Load Balancer Controller, which finds the host's certificate in ACM.
# The namespace label pod-readiness-gate-inject makes each rollout wait for the load balancer.
# For another controller, replace the class and the annotations, add `tls`, and raise the
# controller's body limit to http.max_body_bytes.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: dispatcher
  annotations:
    alb.ingress.kubernetes.io/scheme: internet-facing
    # The default, `instance`, needs a NodePort.
    alb.ingress.kubernetes.io/target-type: ip
    alb.ingress.kubernetes.io/listen-ports: '[{"HTTPS": 443}]'
    alb.ingress.kubernetes.io/ssl-policy: ELBSecurityPolicy-TLS13-1-2-2021-06
    # Also for the claim gateway, which has no /ready.
    alb.ingress.kubernetes.io/healthcheck-port: "4000"
    alb.ingress.kubernetes.io/healthcheck-path: /ready
    # These remove a pod within http.drain_delay_ms.
    alb.ingress.kubernetes.io/healthcheck-interval-seconds: "5"
    alb.ingress.kubernetes.io/healthcheck-timeout-seconds: "2"
    alb.ingress.kubernetes.io/unhealthy-threshold-count: "2"
spec:
  ingressClassName: alb
  rules:
    - host: hooks.example.com
      http:
        paths:
          - path: /webhooks
            pathType: Prefix
            backend:
              service:
                name: dispatcher
                port:
                  name: webhooks
          # Remove this path if all consumers run in the cluster.
          - path: /v1/claims
            pathType: Prefix
            backend:
              service:
                name: dispatcher
                port:
                  name: claims
