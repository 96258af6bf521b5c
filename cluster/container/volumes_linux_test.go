package container_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestSubPathIsResolvedAtEachStart(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		for name, target := range map[string]string{"absolute": m.Dir + "/node", "relative": "../../.."} {
			m.put(name, "echo ran; rmdir /v/part; ln -s "+target+" /v/part; exit 1", workload.Pod{
				Restart: workload.OnFailure, Volumes: []workload.Volume{{Name: "v"}},
				Mounts: []workload.Mount{{Volume: "v", Path: "/v"}, {Volume: "v", Path: "/part", SubPath: "part"}},
			})
			m.awaitPod(name, says("leads out of the volume"))
			m.awaitLog(name, "ran\n")
		}
	})
}

func TestSubPathOfAMissingKeyIsEmptyUntilTheKeyComes(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		const script = `test -f /one && exec cat /one
			test -d /one -a -d /two/inner && touch /shared/started; until test -f /c/key; do sleep 0.02; done; exit 1`
		m.put("a", script, workload.Pod{
			Restart: workload.OnFailure,
			Volumes: []workload.Volume{
				{Name: "c", Files: []workload.FileSource{{ConfigMap: "c", Optional: true}}},
				{Name: "s", Files: []workload.FileSource{{Secret: "s", Optional: true}}},
				{Name: "empty"},
			},
			Mounts: []workload.Mount{
				{Volume: "c", Path: "/c"},
				{Volume: "c", Path: "/one", SubPath: "key"},
				{Volume: "s", Path: "/two", SubPath: "a/b"},
				{Volume: "empty", Path: "/two/inner"},
			},
		})

		m.awaitFile("started")
		m.ok(m.ConfigMaps.Put(m.ctx(), "default/c", cluster.ConfigMap{Data: map[string]string{"key": "new\n"}}))
		m.awaitLog("a", "new\n")
	})
}

func TestConfigMapChangesInARunningContainer(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		set := func(text string) {
			m.ok(m.ConfigMaps.Put(m.ctx(), "default/c", cluster.ConfigMap{Data: map[string]string{"key": text}}))
		}

		set("old\n")
		m.put("a",
			"cat /c/key /etc/one; touch /shared/read; until grep new /c/key; do sleep 0.02; done; cat /etc/one; readlink /c/key", workload.Pod{
				Volumes: []workload.Volume{{Name: "c", Files: []workload.FileSource{{ConfigMap: "c"}}}},
				Mounts:  []workload.Mount{{Volume: "c", Path: "/c"}, {Volume: "c", Path: "/etc/one", SubPath: "key"}},
			})

		m.awaitFile("read")
		set("new\n")
		m.awaitLog("a", "old\nold\nnew\nold\n..data/key\n")
	})
}

func TestFSGroupChangesOnlyWhatDiffers(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasUsers(), "further IDs of users")
		m.start()
		m.ok(m.Claims.Put(m.ctx(), "default/data", workload.Claim{}))

		run := func(s workload.Security, script, want string) {
			m.Helper()
			m.run("a", "cd /data; "+script, workload.Pod{
				Security: s,
				Claims:   []string{"data"},
				Mounts:   []workload.Mount{{Volume: "data", Path: "/data"}},
			}, want)
			m.remove("a")
		}

		m.touch("outside")
		run(workload.Security{},
			"mkdir -m 700 d; touch d/f right; chmod 4700 d/f; chmod 660 right; chgrp 2000 right; stat -c %z right >/shared/changed; ln -s "+
				m.shared("outside")+" link", "")
		run(workload.Security{User: new(1000), FSGroup: new(2000)},
			"stat -c '%n %g %a' d d/f; stat -c %z right | cmp - /shared/changed; touch new; chgrp 1001 new",
			"d 2000 2770\nd/f 2000 760\n")
		run(workload.Security{FSGroup: new(2000), FSGroupAtRoot: true}, "stat -c %g new", "1001\n")
		run(workload.Security{FSGroup: new(2000)}, "stat -c %g new", "2000\n")
		m.equal("the group of the link's target",
			must(os.Stat(m.shared("outside"))).Sys().(*syscall.Stat_t).Gid, uint32(0))
	})
}

func TestMountsPropagateOnlyAsAsked(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root, whose containers alone share mounts with the machine")
		dir := m.Dir + "/mounts"
		check(os.Mkdir(dir, 0o755))
		check(unix.Mount("tmpfs", dir, "tmpfs", 0, ""))
		defer unix.Unmount(dir, unix.MNT_DETACH)

		check(unix.Mount("", dir, "", unix.MS_SHARED, ""))
		m.start()
		with := func(propagation string) workload.Pod {
			return workload.Pod{
				Volumes:  []workload.Volume{{Name: "v", HostPath: dir}},
				Mounts:   []workload.Mount{{Volume: "v", Path: "/v", Propagation: propagation}},
				Security: workload.Security{Privileged: true},
			}
		}

		for name, propagation := range map[string]string{"none": "", "follows": "HostToContainer"} {
			m.put(name, "mkdir /v/"+name+"; mount -t tmpfs tmpfs /v/"+name+"; touch /v/"+name+"/file /shared/"+name+
				idle, with(propagation))
			m.awaitFile(name)
			m.awaitPod(name, isReady)
		}

		m.run("driver", "mkdir /v/driver; mount -t tmpfs tmpfs /v/driver; touch /v/driver/file",
			with("Bidirectional"), "")
		m.equal("the files without propagation", m.exec("none", "echo /v/*/file"), "/v/none/file\n")
		m.equal("the files with it", m.exec("follows", "echo /v/*/file"), "/v/driver/file /v/follows/file\n")
		m.deleteAll()
		m.equal("the machine's files", fmt.Sprint(must(filepath.Glob(dir+"/*/file"))), "["+dir+"/driver/file]")
	})
}

func TestFieldsOfAPodAreVariablesFilesAndSubPaths(t *testing.T) {
	m := newMachine(t, "crun")
	m.start()
	_, _, err := m.Apply(m.ctx(), fmt.Appendf(nil, `{apiVersion: v1, kind: Pod, metadata: {name: a, labels: {track: old}}, spec: {
	  terminationGracePeriodSeconds: 0,
	  containers: [{name: c, image: %q, command: [sleep, "3600"], resources: {requests: {cpu: 250m}, limits: {memory: 64Mi}},
	    env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}, {name: ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}],
	    volumeMounts: [{name: info, mountPath: /info}, {name: logs, mountPath: /logs, subPathExpr: "$(ACCOUNT)/$(POD)"}]}],
	  volumes: [{name: logs, hostPath: {path: %q}}, {name: info, downwardAPI: {items: [
	    {path: labels, fieldRef: {fieldPath: metadata.labels}},
	    {path: cpu, resourceFieldRef: {containerName: c, resource: requests.cpu, divisor: 1m}},
	    {path: memory, resourceFieldRef: {containerName: c, resource: limits.memory, divisor: 1Mi}}]}}]}}`, busybox, m.shared("")))

	m.ok(nil, err)
	m.awaitPod("a", isReady)
	m.equal("the files", m.exec("a", "touch /logs/own; cd /info; echo $(cat labels) $(cat cpu) $(cat memory)"),
		"track=\"old\" 250 64\n")
	m.awaitFile("default/a/own")
	m.ok(m.Pods.Update(m.ctx(), "default/a", func(p *workload.Pod) error { p.Labels["track"] = "new"; return nil }))
	m.await("the new label", func() bool { return m.exec("a", "cat /info/labels 2>&- || true") == `track="new"` })
}
