# A node on every Nomad client. See docs/how-to/deploy/docker-swarm-nomad.md.

variable "image" {
  type    = string
  default = "registry.example/peerbuild:VERSION"
}

variable "slots" {
  type    = number
  default = 2
}

variable "memory" {
  type    = number
  default = 4096
}

job "peerbuild" {
  type = "system"

  update {
    max_parallel = 1
  }

  group "peerbuild" {
    network {
      port "api" {
        static = 1234
      }
      port "peers" {
        static = 7946
      }
    }

    # Registered before the task starts, so that a node finds all that were placed before it.
    service {
      name     = "peerbuild-peers"
      provider = "nomad"
      port     = "peers"
    }

    service {
      name     = "peerbuild"
      provider = "nomad"
      port     = "api"

      check {
        type     = "tcp"
        interval = "5s"
        timeout  = "2s"
      }
    }

    task "node" {
      driver = "docker"
      # Longer than the drain. Nomad limits it to the client's max_kill_timeout, 30 s by default.
      kill_timeout = "30s"

      config {
        image      = var.image
        privileged = true
        ports      = ["api", "peers"]
        volumes    = ["/var/lib/peerbuild-nomad:/var/lib/peerbuild"]
        args = [
          "node",
          "--name=${node.unique.name}",
          "--addr=unix:///run/peerbuild/peerbuild.sock",
          "--addr=tcp://0.0.0.0:1234",
          "--advertise=${NOMAD_ADDR_peers}",
          "--cluster-key-file=/secrets/key",
          "--tlscacert=/secrets/ca.crt",
          "--tlscert=/secrets/tls.crt",
          "--tlskey=/secrets/tls.key",
          "--slots=${var.slots}",
          "--drain-timeout=25s",
        ]
      }

      resources {
        cpu    = 1000
        memory = var.memory
      }

      # A node needs seeds only to join, so a change must not restart it.
      template {
        data        = "PEERBUILD_JOIN={{ range $i, $s := nomadService \"peerbuild-peers\" }}{{ if $i }},{{ end }}{{ $s.Address }}:{{ $s.Port }}{{ end }}"
        destination = "local/seeds.env"
        env         = true
        change_mode = "noop"
      }

      # A node reloads its certificates when the files change.
      dynamic "template" {
        for_each = { key = "key", ca = "ca.crt", tls_cert = "tls.crt", tls_key = "tls.key" }
        content {
          data        = "{{ with nomadVar \"nomad/jobs/peerbuild\" }}{{ .${template.key} }}{{ end }}"
          destination = "secrets/${template.value}"
          perms       = "0600"
          change_mode = "noop"
        }
      }
    }
  }
}
