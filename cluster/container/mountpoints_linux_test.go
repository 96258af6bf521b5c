package container_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Charts put certificates, or a single file, within a ConfigMap's directory.
func TestMountsWithinAConfigMap(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		configure := func(text string) {
			m.ok(m.ConfigMaps.Put(m.ctx(), "default/etc", cluster.ConfigMap{
				Data: map[string]string{"conf": text + "\n"},
			}))
		}

		configure("first")
		m.ok(m.Secrets.Put(m.ctx(), "default/tls", cluster.Secret{Data: map[string][]byte{"key": []byte("key\n")}}))
		m.put("a", idle, workload.Pod{
			Volumes: []workload.Volume{
				{Name: "etc", Files: []workload.FileSource{{ConfigMap: "etc"}}},
				{Name: "tls", Files: []workload.FileSource{{Secret: "tls"}}},
				{Name: "work"},
			},
			Mounts: []workload.Mount{
				{Volume: "work", Path: "/etc/x/certs/work"},
				{Volume: "tls", Path: "/etc/x/certs"},
				{Volume: "etc", Path: "/etc/x/"},
				{Volume: "tls", Path: "/etc/x/deep/er/key", SubPath: "key"},
			},
		})

		m.awaitPod("a", isReady)
		const read = "cd /etc/x; touch certs/work/a; cat conf certs/key deep/er/key"
		m.equal("its files", m.exec("a", read), "first\nkey\nkey\n")
		configure("second")
		m.await("the change", func() bool { return m.exec("a", read) == "second\nkey\nkey\n" })
	})
}
