# The guestbook for Kubernetes. README.md has the commands.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: db
  selector:
    matchLabels: { app: db }
  template:
    metadata:
      labels: { app: db }
    spec:
      containers:
        - name: db
          image: postgres:15
          env:
            - { name: POSTGRES_PASSWORD_FILE, value: /etc/guestbook/password }
            - { name: PGDATA, value: /var/lib/postgresql/data/pgdata }
          readinessProbe:
            exec: { command: [pg_isready, -h, localhost, -U, postgres] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql/data }
            - { name: password, mountPath: /etc/guestbook }
      volumes:
        - name: password
          secret: { secretName: db-password }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec:
  clusterIP: None
  selector: { app: db }
  ports: [{ port: 5432 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 3
  selector:
    matchLabels: { app: web }
  template:
    metadata:
      labels: { app: web }
    spec:
      containers:
        - name: web
          image: localhost:5555/guestbook-web:1
          env:
            - { name: DB_PASSWORD_FILE, value: /etc/guestbook/password }
          readinessProbe:
            httpGet: { path: /health, port: 8000 }
          volumeMounts:
            - { name: password, mountPath: /etc/guestbook }
      volumes:
        - name: password
          secret: { secretName: db-password }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  type: NodePort
  selector: { app: web }
  ports: [{ port: 8000, nodePort: 30080 }]
