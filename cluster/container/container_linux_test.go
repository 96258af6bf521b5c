package container_test

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestContract(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		rt := must(container.Open(m.Runtime))
		m.Cleanup(func() { check(rt.Close()) })

		runnertest.Run(m.T, runnertest.Config{
			Detaches: true, Watchdog: true, Execs: true, Patience: *patience,
			Adapt: func(p *workload.Pod, shared string) {
				p.Image, p.Volumes = busybox, []workload.Volume{{Name: "shared", HostPath: shared}}
				p.Mounts = []workload.Mount{{Volume: "shared", Path: shared}}
			},
			Run: func(ctx context.Context, r runner.Running) error {
				r.VolumeDirs = map[string]string{"shared": r.Pod.Volumes[0].HostPath} // as a node would
				return rt.Run(ctx, r)
			},
		})
	})
}

func TestPodsOnANode(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		m.ok(m.Secrets.Put(m.ctx(), "default/db", cluster.Secret{Data: map[string][]byte{"PW": []byte("hidden")}}))
		shared := workload.Mount{Volume: "tmp", Path: "/tmp"}
		memory := []workload.Volume{{Name: "v", Memory: true, SizeLimit: 1 << 20}}
		type podCase struct {
			pod               workload.Pod
			script, log, says string
			skip              bool
		}

		cases := map[string]podCase{
			"exit":     {script: "echo out >/dev/stdout; exit 7", log: "out\n", says: "exit status 7"},
			"confined": {script: "grep Seccomp: /proc/self/status; unshare -U true 2>&- || echo refused; ls " + m.Dir + " 2>&- || echo hidden", log: "Seccomp:\t2\nrefused\nhidden\n"},
			"devices":  {script: "mknod /dev/log c 1 11 2>&- && (: >/dev/log) 2>&- || echo refused", log: "refused\n"},
			"guards": {
				pod: workload.Pod{
					Security: workload.Security{
						ReadOnlyRoot:     true,
						NoNewPrivileges:  true,
						DropCapabilities: []string{"ALL"},
					},
				},
				script: "grep -E 'CapBnd|NoNewPrivs' /proc/self/status; touch /x 2>&- || echo read-only",
				log:    "CapBnd:\t0000000000000000\nNoNewPrivs:\t1\nread-only\n",
			},
			"user":     {pod: workload.Pod{Security: workload.Security{User: new(1000), FSGroup: new(2000)}}, script: "id -G; echo $HOME", log: "1001 2000\n/home/app\n", skip: !hasUsers()},
			"non-root": {pod: workload.Pod{Security: workload.Security{NonRoot: true}}, script: "echo ran", says: "it asks for runAsNonRoot, but it would run as root"},
			"privileged": {
				pod:    workload.Pod{Security: workload.Security{Privileged: true, DropCapabilities: []string{"ALL"}}},
				script: "mount -t tmpfs tmpfs /etc && echo mounted", log: "mounted\n",
			},
			"tmpfs": {
				pod: workload.Pod{
					Volumes: memory,
					Mounts: []workload.Mount{
						{Volume: "v", Path: "/v"},
						{Volume: "v", Path: "/part", SubPath: "a/b", ReadOnly: true},
					},
				},
				script: "echo hi >/v/a/b/f; cat /part/f; touch /part/g 2>&- || echo read-only; head -c 2000000 /dev/zero >/v/big 2>&- || echo full",
				log:    "hi\nread-only\nfull\n",
			},
			"oom":  {pod: workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}, script: "exec dd if=/dev/zero of=/dev/null bs=200M count=1", says: "OOMKilled", skip: !hasLimits()},
			"pids": {pod: workload.Pod{SharePID: true}, script: "cat /proc/1/comm; (true &); while ps -o stat | grep -q Z; do sleep 0.1; done", log: "pause\n"},
			"several": {
				pod: workload.Pod{
					Volumes: []workload.Volume{
						{Name: "tmp"},
						{Name: "db", Files: []workload.FileSource{{Secret: "db"}}},
					},
					Init: []workload.Container{
						{Name: "init", Image: busybox, Command: []string{"sh", "-c", "echo init >/tmp/f"}, Mounts: []workload.Mount{shared}},
						{Name: "side", Image: busybox, Command: []string{"sh", "-c", "trap exit TERM; sleep 600 & wait"}, Sidecar: true},
					},
					Mounts:  []workload.Mount{shared, {Volume: "db", Path: "/db"}},
					EnvFrom: []workload.EnvSource{{Secret: "db"}},
					Grace:   2 * time.Second,
				},
				script: "cat /tmp/f /db/PW; echo :$PW; touch /db/x 2>&- || echo read-only",
				log:    "init\nhidden:hidden\nread-only\n",
			},
			"terminal": {pod: workload.Pod{TTY: true, Stdin: true}, script: "tty", log: "/dev/pts/0\r\n"},
			"missing":  {pod: workload.Pod{Command: []string{"nothing"}}, says: "not found"},
			"no-image": {pod: workload.Pod{Image: "test.invalid/none:1", PullPolicy: workload.PullNever}, says: "test.invalid/none:1"},
		}

		maps.DeleteFunc(cases, func(_ string, c podCase) bool { return c.skip })
		for name, c := range cases {
			m.put(name, c.script, c.pod)
		}

		for name, c := range cases {
			if c.says != "" {
				m.awaitPod(name, says(c.says))
			} else {
				m.awaitPod(name, hasSucceeded)
			}
			if name != "missing" { // the runtime complains there
				m.equal("the log of "+name, m.log(name), c.log)
			}
		}
	})
}

func TestClaimKeepsItsFiles(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.ok(m.Claims.Put(m.ctx(), "default/data", workload.Claim{}))

		p := workload.Pod{Claims: []string{"data"}, Mounts: []workload.Mount{{Volume: "data", Path: "/data"}}}
		if hasUsers() {
			p.Security.User = new(1000)
		}

		m.run("writer", "mkdir -m 700 /data/db; echo rows >/data/db/table", p, "")
		m.remove("writer")
		p.Security.ReadOnlyClaims = p.Claims
		m.run("reader", "cat /data/db/table; touch /data/db/x 2>&- || echo read-only", p, "rows\nread-only\n")
		m.remove("reader")
		m.ok(m.Claims.Delete(m.ctx(), "default/data"))

		m.await("the end of the claim", func() bool {
			_, err := m.Claims.Get(m.ctx(), "default/data")
			return err != nil
		})
	})
}
