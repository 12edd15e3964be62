# The application of pulled_plug.rs: PostgreSQL on a mirrored volume, behind a web service and an Ingress.
# GET /cgi-bin/add?NUMBER inserts a row, and GET /cgi-bin/rows lists all rows.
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
      securityContext: { runAsUser: 999, runAsGroup: 999, fsGroup: 999 }
      containers:
        - name: db
          image: localhost/postgres:1
          imagePullPolicy: Never
          env:
            - { name: PGDATA, value: /data/postgres }
          command:
            - sh
            - -ec
            - |
              if [ ! -e "$PGDATA" ]; then
                rm -rf /data/new
                initdb --auth=trust --data-checksums /data/new
                echo 'host all all all trust' >>/data/new/pg_hba.conf
                echo 'CREATE TABLE entries (number integer PRIMARY KEY)' | postgres --single -D /data/new postgres
                mv /data/new "$PGDATA"
                sync -f /data
              fi
              # The kubelet has opened it to the group.
              chmod 700 "$PGDATA"
              exec postgres -c 'listen_addresses=*'
          readinessProbe:
            exec: { command: [pg_isready, -h, 127.0.0.1] }
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        storageClassName: mirrored
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 256Mi }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec:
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
      terminationGracePeriodSeconds: 1
      # Two machines must have a replica at all times: the test cuts the power of any one.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app: web }
      containers:
        - name: web
          image: localhost/postgres:1
          imagePullPolicy: Never
          command:
            - sh
            - -ec
            - |
              mkdir -p /tmp/www/cgi-bin
              cd /tmp/www
              echo ok >index.html
              cat >cgi-bin/add <<'END'
              #!/bin/sh
              case $SCRIPT_NAME in
                */add) statement="INSERT INTO entries VALUES (:'number') RETURNING number" ;;
                *) statement='SELECT number FROM entries' ;;
              esac
              if rows=$(echo "$statement" | psql -qAt -v ON_ERROR_STOP=1 -v "number=$QUERY_STRING" 'host=db user=postgres connect_timeout=2')
              then printf 'Content-Type: text/plain\r\n\r\n%s\n' "$rows"
              else printf 'Status: 503 Service Unavailable\r\n\r\n'
              fi
              END
              chmod 755 cgi-bin/add
              cp cgi-bin/add cgi-bin/rows
              exec httpd -f -p 8000
          readinessProbe:
            httpGet: { path: /, port: 8000 }
            periodSeconds: 2
            timeoutSeconds: 5
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  selector: { app: web }
  ports: [{ port: 8000 }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: web }
spec:
  rules:
    - host: guestbook.internal
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: { name: web, port: { number: 8000 } }
