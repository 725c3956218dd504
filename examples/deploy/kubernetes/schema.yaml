# Installs or migrates the schema. Run it before dispatcher.yaml, with the same image.
# A job cannot be changed, so delete the previous one first.
apiVersion: batch/v1
kind: Job
metadata:
  name: dispatcher-schema
spec:
  backoffLimit: 3
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: schema
          image: registry.example.com/dispatcher:0.3.0
          args:
            - schema
            - --url=postgres://owner@db.example.com/hooks?sslmode=verify-full
            - --serve=dispatcher
          envFrom:
            # PGPASSWORD of the schema's owner, which the nodes never get.
            - secretRef:
                name: dispatcher-schema
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
