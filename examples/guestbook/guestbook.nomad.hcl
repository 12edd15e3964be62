# The guestbook as a Nomad job. README.md has the commands.
job "guestbook" {
  group "web" {
    count = 3
    network {
      port "http" {
        static = 8080
        to     = 8000
      }
    }
    service {
      name     = "guestbook"
      provider = "nomad"
      port     = "http"
      check {
        type     = "http"
        path     = "/health"
        interval = "3s"
        timeout  = "3s"
      }
    }
    update { auto_revert = true }

    task "web" {
      driver = "docker"
      config {
        image = "localhost:5555/guestbook-web:1"
        ports = ["http"]
      }
      env { DB_PASSWORD_FILE = "/secrets/db-password" }
      template {
        data        = "{{ with nomadVar \"nomad/jobs/guestbook\" }}{{ .password }}{{ end }}"
        destination = "secrets/db-password"
      }
      template {
        data        = <<-END
          {{ range nomadService "guestbook-db" }}
          DB_HOST={{ .Address }}
          DB_PORT={{ .Port }}
          {{ end }}
        END
        destination = "local/database.env"
        env         = true
      }
    }
  }

  group "db" {
    network {
      port "sql" { to = 5432 }
    }
    service {
      name     = "guestbook-db"
      provider = "nomad"
      port     = "sql"
    }

    task "db" {
      driver = "docker"
      config {
        image = "postgres:15"
        ports = ["sql"]
        mount {
          type   = "volume"
          source = "guestbook_db"
          target = "/var/lib/postgresql/data"
        }
      }
      env { POSTGRES_PASSWORD_FILE = "/secrets/db-password" }
      template {
        data        = "{{ with nomadVar \"nomad/jobs/guestbook\" }}{{ .password }}{{ end }}"
        destination = "secrets/db-password"
      }
    }
  }
}
