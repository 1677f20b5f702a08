package integration

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// nomadAgent is a server and client in one. By default, Nomad would query the metadata services of several clouds,
// look for Consul and Vault, and check for updates.
const nomadAgent = `
data_dir             = "/run/nomad"
disable_update_check = true
advertise {
  http = "%[1]s"
  rpc  = "%[1]s"
  serf = "%[1]s"
}
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled          = true
  bootstrap_expect = 1
}
client {
  enabled           = true
  network_interface = "eth0"
  cpu_total_compute = 2000
  cni_path          = "/run/cni/bin"
  cni_config_dir    = "/run/cni/config"
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "docker,raw_exec"
  }
}
plugin "raw_exec" {
  config {
    enabled    = true
    no_cgroups = true
  }
}
plugin "docker" {
  config {
    infra_image = "pause:local"
    gc { image = false }
  }
}
`

// nomadJob has a service with a health check, as in docs/nomad.md. Its arguments are the name, the task's driver, the
// start of that driver's configuration, and the network.
const nomadJob = `
job "%[1]s" {
  group "%[1]s" {
    network {
      mode = "cni/%[4]s"
    }
    service {
      name         = "%[1]s"
      provider     = "nomad"
      port         = 8080
      address_mode = "alloc"
      check {
        type         = "http"
        path         = "/index.html"
        address_mode = "alloc"
        interval     = "1s"
        timeout      = "1s"
      }
    }
    task "web" {
      driver = "%[2]s"
      config {
        %[3]s
        command = "/bin/busybox"
        args    = ["httpd", "-f", "-p", "8080", "-h", "${NOMAD_TASK_DIR}"]
      }
      template {
        data        = "%[1]s"
        destination = "local/index.html"
      }
    }
  }
}
`

// Nomad runs allocations on the mesh through the CNI plugin, and its health checks reach them.
//
//weft:stage orchestrators any-docker
func TestNomad(t *testing.T) {
	testenv.Long(t)
	nomad := filepath.Join(condaBin(t, "nomad"), "nomad")
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	client := newHosts(t, lab, netlab.HostOptions{Docker: true}, "client")[0]
	other := newHosts(t, lab, netlab.HostOptions{}, "other")[0]
	launchMesh(t, []*netlab.Host{client, other}, "--node")
	far, stranger := attachWorkload(t, other, "far"), attachWorkload(t, other, "stranger")

	do(t, client, "cni", "install", "--bin-dir", "/run/cni/bin", "--conf-dir", "/run/cni/config")
	const guarded = `{"cniVersion": "1.0.0", "name": "guarded", "plugins": [{"type": "weft", "weft.allow": "far:8080"}]}`
	if err := client.WriteFile("/run/cni/config/20-guarded.conflist", []byte(guarded), 0o644); err != nil {
		t.Fatal(err)
	}
	startNomad(t, client, nomad)
	run := func(args string) (string, error) {
		out, _, err := client.Run("sh", "-c", "CHECKPOINT_DISABLE=1 "+nomad+" "+args)
		return out, err
	}

	for name, task := range map[string][3]string{
		"process":   {"raw_exec", "", "weft"},
		"container": {"docker", `image = "busybox:local"`, "guarded"},
	} {
		if err := client.WriteFile("/run/job.hcl", fmt.Appendf(nil, nomadJob, name, task[0], task[1], task[2]), 0o600); err != nil {
			t.Fatal(err)
		}
		var services []struct{ Address, AllocID string }
		eventually(t, 60*time.Second, "Nomad accepts the job", func() error {
			_, err := run("job run -detach /run/job.hcl")
			return err
		})
		eventually(t, 60*time.Second, name+" is registered", func() error {
			out, err := run("operator api /v1/service/" + name)
			if err == nil && (json.Unmarshal([]byte(out), &services) != nil || len(services) != 1) {
				status, _ := run("job status -verbose " + name)
				return errText(out + status)
			}
			return err
		})

		service := services[0]
		eventually(t, 60*time.Second, "the health check of "+name+" passes", func() error {
			out, err := run("operator api /v1/client/allocation/" + service.AllocID + "/checks")
			if err == nil && !strings.Contains(out, `"Status":"success"`) {
				return errText(out)
			}
			return err
		})
		eventually(t, 30*time.Second, "another host reaches "+name, func() error {
			out, _, err := far.Run("timeout", "3", "busybox", "wget", "-qO-", "http://"+service.Address+":8080/")
			if err == nil && out != name {
				return errText(out)
			}
			return err
		})
		if out := do(t, client, "ps"); !strings.Contains(out, service.Address+"/") {
			t.Errorf("weft ps lacks %s:\n%s", service.Address, out)
		}

		to := service.Address + ":8080"
		created := []attempt{allowed(far, to), {stranger, "tcp", to, task[2] == "weft"}}
		holds(t, "the rules of its network", created...)
		do(t, client, "attach", "--allow", "stranger:8080", service.AllocID[:8])
		holds(t, "its own rules", allowed(stranger, to), denied(far, to))
		id := strings.Fields(do(t, client, "ps", "cni:"+service.AllocID+":eth0"))[0]
		do(t, client, "attach", "--remove-allow", id)
		holds(t, "the rules of its network again", created...)

		do(t, client, "dns-add", id, "-h", name+".weft.local")
		resolves(t, other, 20*time.Second, name+".weft.local", service.Address)

		if _, err := run("job stop -detach " + name); err != nil {
			t.Fatal(err)
		}
		eventually(t, 60*time.Second, "the address of "+name+" is released", func() error {
			if out := do(t, client, "report"); strings.Contains(out, `"cni:`) {
				return errText(do(t, client, "ps"))
			}
			return nil
		})
	}
}

// startNomad starts an agent, and gives Docker the images that it needs.
func startNomad(t *testing.T, h *netlab.Host, nomad string) {
	t.Helper()
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"tag", "busybox", "busybox:local"}, // Nomad always pulls the tag latest
		{"create", "--name", "pause", "busybox", "sleep", "1d"},
		{"commit", "pause", "pause:local"},
	} {
		if _, err := h.Docker(args...); err != nil {
			t.Fatal(err)
		}
	}

	if err := h.WriteFile("/run/nomad.hcl", fmt.Appendf(nil, nomadAgent, h.Addr()), 0o600); err != nil {
		t.Fatal(err)
	}
	// Lab hosts share the machine's cgroups, in which Nomad would create its own.
	_, err := h.Start("nomad", "unshare", "--mount", "--propagation", "unchanged", "sh", "-ec",
		"mount --make-rprivate /sys; umount -R /sys/fs/cgroup; exec "+nomad+" agent -config /run/nomad.hcl")
	if err != nil {
		t.Fatal(err)
	}
}
