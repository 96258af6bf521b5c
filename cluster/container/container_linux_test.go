package container_test

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestContract(t *testing.T) {
	onEachRuntime(t, func(t *testing.T, rt *container.Runtime) {
		runnertest.Run(t, runnertest.Config{
			Detaches: true, Watchdog: true, Execs: true, Patience: 60 * time.Second,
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
	onEachRuntime(t, func(t *testing.T, rt *container.Runtime) {
		dir := t.TempDir()
		local := must(cluster.Local(t.Context(), cluster.LocalConfig{Nodes: 1, Dir: dir, Node: cluster.Config{Addons: []cluster.Addon{rt.Addon()}}}))
		defer local.Close()
		node := local.Nodes()[0]
		must(node.Secrets.Put(t.Context(), "default/db", cluster.Secret{Data: map[string][]byte{"PW": []byte("hidden")}}))
		shared := workload.Mount{Volume: "tmp", Path: "/tmp"}
		memory := []workload.Volume{{Name: "v", Memory: true, SizeLimit: 1 << 20}}
		for name, c := range map[string]struct {
			pod               workload.Pod
			script, log, says string
			needsRoot         bool
		}{
			"exit":     {script: "echo out >/dev/stdout; exit 7", log: "out\n", says: "exit status 7"},
			"confined": {script: "grep Seccomp: /proc/self/status; unshare -U true 2>&- || echo refused; ls " + dir + " 2>&- || echo hidden", log: "Seccomp:\t2\nrefused\nhidden\n"},
			"guards": {
				pod:    workload.Pod{Security: workload.Security{ReadOnlyRoot: true, NoNewPrivileges: true, DropCapabilities: []string{"ALL"}}},
				script: "grep -E 'CapBnd|NoNewPrivs' /proc/self/status; touch /x 2>&- || echo read-only", log: "CapBnd:\t0000000000000000\nNoNewPrivs:\t1\nread-only\n",
			},
			"user":     {pod: workload.Pod{Security: workload.Security{User: new(1000), FSGroup: new(2000)}}, script: "id -G; echo $HOME", log: "1001 2000\n/home/app\n", needsRoot: true},
			"non-root": {pod: workload.Pod{Security: workload.Security{NonRoot: true}}, script: "echo ran", says: "would run as root"},
			"privileged": {
				pod:    workload.Pod{Security: workload.Security{Privileged: true, DropCapabilities: []string{"ALL"}}},
				script: "echo ran", says: "has all capabilities",
			},
			"tmpfs": {
				pod:    workload.Pod{Volumes: memory, Mounts: []workload.Mount{{Volume: "v", Path: "/v"}, {Volume: "v", Path: "/part", SubPath: "a/b", ReadOnly: true}}},
				script: "echo hi >/v/a/b/f; cat /part/f; touch /part/g 2>&- || echo read-only; head -c 2000000 /dev/zero >/v/big 2>&- || echo full", log: "hi\nread-only\nfull\n",
			},
			"oom":  {pod: workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}, script: "exec dd if=/dev/zero of=/dev/null bs=200M count=1", says: "OOMKilled", needsRoot: true},
			"pids": {pod: workload.Pod{SharePID: true}, script: "cat /proc/1/comm; (true &); while ps -o stat | grep -q Z; do sleep 0.1; done", log: "pause\n"},
			"several": {
				pod: workload.Pod{
					Volumes: []workload.Volume{{Name: "tmp"}, {Name: "db", Files: []workload.FileSource{{Secret: "db"}}}},
					Init: []workload.Container{
						{Name: "init", Image: busybox, Command: []string{"sh", "-c", "echo init >/tmp/f"}, Mounts: []workload.Mount{shared}},
						{Name: "side", Image: busybox, Command: []string{"sh", "-c", "trap exit TERM; sleep 600 & wait"}, Sidecar: true},
					},
					Mounts: []workload.Mount{shared, {Volume: "db", Path: "/db"}}, EnvFrom: []workload.EnvSource{{Secret: "db"}}, Grace: 2 * time.Second,
				},
				script: "cat /tmp/f /db/PW; echo :$PW; touch /db/x 2>&- || echo read-only", log: "init\nhidden:hidden\nread-only\n",
			},
			"terminal": {pod: workload.Pod{TTY: true, Stdin: true}, script: "tty", log: "/dev/pts/0\r\n"},
			"missing":  {pod: workload.Pod{Command: []string{"nothing"}}, says: "not found"},
			"no-image": {pod: workload.Pod{Image: "test.invalid/none:1", PullPolicy: workload.PullNever}, says: "test.invalid/none:1"},
		} {
			t.Run(name, func(t *testing.T) {
				if c.needsRoot && userns.Current().Nested {
					t.Skip("an ordinary user may have neither limits nor further users")
				}
				p, key := c.pod, "default/"+name
				if p.Restart = workload.Never; p.Image == "" {
					p.Image = busybox
				}
				if c.script != "" {
					p.Command = []string{"sh", "-c", c.script}
				}
				must(node.Pods.Put(t.Context(), key, p))
				for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
					p = must(node.Pods.Get(t.Context(), key)).Value
					said := p.Status.Message
					if p.Status.Exit != nil {
						said += p.Status.Exit.Message
					}
					if c.says != "" && strings.Contains(said, c.says) || c.says == "" && p.Status.Phase == workload.Succeeded {
						break
					}
					if p.Status.Phase == workload.Failed || time.Since(began) > time.Minute {
						t.Fatalf("the pod is %s: %s", p.Status.Phase, said)
					}
				}
				if c.log != "" {
					log := must(node.Logs(t.Context(), key, cluster.LogOptions{}))
					defer log.Close()
					if got := string(must(io.ReadAll(log))); got != c.log {
						t.Errorf("its log is %q; want %q", got, c.log)
					}
				}
			})
		}
		check(local.Close())
		check(os.RemoveAll(dir))
	})
}
