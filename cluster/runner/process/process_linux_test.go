package process_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestProcessExitStatus(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.touchShared("text")

	for name, c := range map[string]struct {
		pod     workload.Pod
		code    int
		message string
	}{
		"success":    {shellPod("true"), 0, "success"},
		"failure":    {shellPod("exit 42"), 42, events.PlainExitMessage(42)},
		"signal":     {shellPod("kill -s SEGV $$"), 139, "exit status 139 (SIGSEGV)"},
		"interrupt":  {shellPod("kill -s INT $$; exit 1"), 130, "SIGINT"},
		"own-group":  {shellPod("trap '' TERM; kill 0; exit 7"), 7, "exit status 7"},
		"no-shim":    {shellPod("kill -s KILL $PPID; exec sleep 600"), 137, "SIGKILL"},
		"missing":    {workload.Pod{Command: []string{"no-such-program"}}, 127, `there is no program "no-such-program" in /usr/local/sbin:`},
		"text":       {workload.Pod{Command: []string{"$(SHARED)/text"}}, 126, "text cannot be executed"},
		"relative":   {workload.Pod{Command: []string{"./go.mod"}}, 127, `there is no program "./go.mod" in the pod's directory, /`},
		"no-command": {workload.Pod{}, 1, "command"},
		"no-dir":     {workload.Pod{Command: []string{"true"}, WorkDir: "nowhere"}, 1, "workDir"},
	} {
		for _, atMostOne := range []bool{false, true} {
			name := fmt.Sprint(name, "-", atMostOne)
			c.pod.Restart, c.pod.AtMostOne = workload.Never, atMostOne
			h.putPod(name, c.pod)
			if exit := h.awaitExit(name); exit.Code != c.code || !strings.Contains(exit.Message, c.message) {
				t.Errorf("%s: %d, %q; want %d, %q", name, exit.Code, exit.Message, c.code, c.message)
			}
		}
	}
}

func TestProcessEnvironment(t *testing.T) {
	t.Parallel()
	run := cluster.Processes{Env: []string{"SITE=north", "LEVEL=node", "POD_NAME=other"}}.Run
	h := startLocalProcesses(t, cluster.LocalConfig{Node: cluster.Config{Run: run}})
	h.putPod("env", workload.Pod{
		Command: []string{"env", "ARG=$(POD_NAME) $$(POD_NAME) $(UNKNOWN) $(A)"}, Restart: workload.Never,
		Ports: []clusterparts.PodPort{
			{Name: "dns", Port: 53, Protocol: clusterparts.UDP},
			{Name: "admin-http", Port: 8081},
		},
		Env: map[string]string{
			"A": "$(Z)!", "Z": "$(SITE):$(PORT)", "LEVEL": "pod", "PATH": "/opt/bin:$(PATH)", "QUOTES": `'"; $HOME \`,
			"log.level": "a b", "OPTIND": "x", "IFS": ":", "shim_go": "kept",
		},
	})

	p := h.awaitPod("env", "finishes", workload.Pod.Finished)
	got := map[string]string{}
	for line := range strings.Lines(h.readLog("env")) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		got[name] = value
	}

	if !strings.HasSuffix(got["HOME"], "/n1/pods/default_env/work") || got["PWD"] != got["HOME"] {
		t.Errorf("HOME is %q, and it ran in %q", got["HOME"], got["PWD"])
	}

	maps.DeleteFunc(got, func(name, _ string) bool {
		return slices.Contains([]string{"HOME", "PWD", "SHLVL", "_"}, name)
	})

	// Where the machine lacks the pod's address, ports of 127.0.0.1 stand in for it.
	sockets := h.n.Config().PodNetwork.Network
	admin := must(loopback.Translate(sockets, "tcp", netip.AddrPortFrom(p.Status.Addrs[0], 8081)))(t)
	dns := must(loopback.Translate(sockets, "udp", netip.AddrPortFrom(p.Status.Addrs[0], 53)))(t)
	ip, port := admin.Addr().String(), fmt.Sprint(admin.Port())

	want := map[string]string{
		"POD_NAME":        "env",
		"POD_NAMESPACE":   "default",
		"NODE_NAME":       "n1",
		"POD_IP":          ip,
		"POD_IPS":         ip,
		"SHARED":          h.dir,
		"PORT":            port,
		"PORT_DNS":        fmt.Sprint(dns.Port()),
		"PORT_ADMIN_HTTP": port,
		"SITE":            "north",
		"LEVEL":           "pod",
		"A":               "north:" + port + "!",
		"Z":               "north:" + port,
		"PATH":            "/opt/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"QUOTES":          `'"; $HOME \`,
		"log.level":       "a b",
		"OPTIND":          "x",
		"IFS":             ":",
		"shim_go":         "kept",
		"ARG":             "env $(POD_NAME) $(UNKNOWN) north:" + port + "!",
	}
	if !maps.Equal(got, want) {
		t.Errorf("the environment is\n%q, want\n%q", got, want)
	}

	fds := shellJob(`for fd in 0 1 2 3 4 5 6 7 8 9; do [ -e /proc/$$/fd/$fd ] && echo $fd; done; pwd`)
	fds.WorkDir, fds.AtMostOne = h.dir, true
	h.putPod("fds", fds)
	h.awaitExit("fds")
	if h.readLog("fds") != "0\n1\n2\n"+h.dir+"\n" {
		t.Errorf("its descriptors and directory: %q", h.readLog("fds"))
	}

	db := shellPod(`echo "$VOLUME_RAW_DATA"; exec sleep 600`)
	h.rollOut("default/db", workload.Set{
		Kind:     workload.StatefulSet,
		Replicas: 1,
		Pod:      db,
		Claims:   []workload.Claim{{Name: "raw-data"}},
	})

	h.eventually("it names its volume", func() bool {
		return strings.HasSuffix(h.readLog("db-0"), "/claims/default_raw-data-db-0\n")
	})
}

// stragglers starts a child in the pod's process group, and one in a group of its own.
const stragglers = `sleep 600 & echo $! >>$SHARED/$POD_NAME; timeout 600 sleep 600 & echo $! >>$SHARED/$POD_NAME
until [ "$(cut -d' ' -f5 /proc/$!/stat)" = $! ]; do sleep 0.01; done; echo $$ >>$SHARED/$POD_NAME
`

func TestProcessLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	expectGone := func(name string) {
		t.Helper()
		alive := slices.DeleteFunc(h.awaitPIDs(name, 3), func(pid int) bool { return !isProcessAlive(pid) })
		if len(alive) > 0 {
			t.Errorf("%s: %v are alive after the pod's end", name, alive)
		}
	}

	h.putPod("ends", shellJob(stragglers))
	h.awaitExit("ends")
	expectGone("ends")

	// Its child must not get the signal: it is the pod's own business how that stops.
	// On a busy machine the child may still wait for a core, on its way to sleep or to die.
	obeys := shellPod(
		`state() { sleep 0.05; cut -d" " -f3 /proc/$(head -n1 $SHARED/obeys)/stat >$SHARED/child; };` +
			`trap 'state; while grep -q "[RD]" $SHARED/child; do state; done; exit' TERM;` +
			stragglers + "wait",
	)
	obeys.Grace = time.Hour
	h.putPod("obeys", obeys)
	h.awaitPIDs("obeys", 3)
	h.deletePod("obeys")
	h.awaitRemoval("obeys")
	expectGone("obeys")
	if !slices.Equal(h.sharedLines("child"), []string{"S"}) {
		t.Errorf("during the grace period its child was %q", h.sharedLines("child"))
	}

	ignores := shellPod(`trap '' TERM;` + stragglers + "wait")
	ignores.Grace = 100 * time.Millisecond
	h.putPod("ignores", ignores)
	h.awaitPIDs("ignores", 3)
	h.deletePod("ignores")
	h.awaitRemoval("ignores")
	expectGone("ignores")
}

func TestProcessIsRestartedWithBackoff(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	p := shellPod(`echo >>runs; n=$(wc -l <runs); echo out $n; echo err $n >&2; [ $n = 4 ]`)
	p.Restart = workload.OnFailure
	began := time.Now()
	h.putPod("flaky", p)
	s := h.awaitPod("flaky", "finishes", workload.Pod.Finished).Status

	took := time.Since(began)
	if s.Phase != workload.Succeeded || s.Restarts != 3 || took < (100+200+400)*time.Millisecond {
		t.Errorf("%v with %d restarts after %v", s.Phase, s.Restarts, took)
	}

	if log := h.readLog("flaky"); log != "out 1\nerr 1\nout 2\nerr 2\nout 3\nerr 3\nout 4\nerr 4\n" {
		t.Errorf("its log is %q", log)
	}
}

func TestExecProbes(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	hangs := shellJob("exec sleep 600")
	hangs.Liveness = &workload.Probe{
		Command:  shellPod("sleep 600; true").Command,
		Period:   time.Millisecond,
		Timeout:  100 * time.Millisecond,
		Failures: 1,
	}

	h.putPod("hangs", hangs)
	if exit := h.awaitExit("hangs"); exit.Code != 143 || !strings.Contains(exit.Message, "Liveness probe failed") {
		t.Errorf("it ended with %+v", exit)
	}

	p := shellPod(`echo $$ >>$SHARED/pids; exec sleep 600`)
	p.Readiness = &workload.Probe{
		Command:  []string{"cat", "$(SHARED)/ready"},
		Period:   50 * time.Millisecond,
		Timeout:  patience,
		Failures: 1,
	}

	h.touchShared("ready")
	h.putPod("probed", p)
	since := h.awaitReady("probed").Status.ReadySince

	check(t, h.n.Close())
	h.restartNode("n1")
	check(t, os.Remove(filepath.Join(h.dir, "ready")))
	s := h.awaitPod("probed", "is not ready, with the probe's output", func(p workload.Pod) bool {
		return !p.Status.Ready && strings.Contains(p.Status.Message, "No such file")
	}).Status
	if pids := h.awaitPIDs("pids", 1); len(pids) != 1 || !isProcessAlive(pids[0]) || !s.ReadySince.Equal(since) {
		t.Errorf("after Close and Open it has run as %v, and was ready since %v, then %v", pids, since, s.ReadySince)
	}
}

func TestProcessesEndWithNode(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{
		Node: cluster.Config{Run: cluster.Processes{EndWithNode: true}.Run},
	})
	h.putPod("job", shellJob(`echo $$ >>$SHARED/pids; exec sleep 600`))
	first := h.awaitPIDs("pids", 1)[0]
	check(t, h.n.Close())
	if isProcessAlive(first) {
		t.Error("it outlives Close")
	}

	h.restartNode("n1")
	h.awaitPIDs("pids", 2) // being stopped by its node is not the job's failure
}

func TestProcessOfAManifestWithNeverDoesNotRunAgainAfterAReboot(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})

	_, _, err := h.n.Apply(t.Context(), []byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "once"},
		"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "unused",
		"command": ["sh", "-c", "echo $$$$ >>`+h.dir+`/pids; exec sleep 600"]}]}}`))
	check(t, err)

	fromGo := shellJob(`echo $$ >>$SHARED/pids; exec sleep 600`)
	fromGo.Image, fromGo.Container = "unused", "c"
	h.putPod("from-go", fromGo)
	h.awaitReady("once")
	h.awaitReady("from-go")

	pids := h.awaitPIDs("pids", 2)
	check(t, h.n.Close())
	for _, own := range pids {
		shim := must(strconv.Atoi(processStat(own)[1]))(t)
		check(t, syscall.Kill(-shim, syscall.SIGKILL))
		h.awaitDeath(own, shim)
	}

	h.restartNode("n1")
	h.awaitPIDs("pids", 3) // the pod from Go starts again
	if exit := h.awaitExit("once"); exit.Code != 255 {
		t.Errorf("it has ended with %+v", exit)
	}
}

// A record may name pids that are others' by now.
func TestForeignProcessIsNotAdopted(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.putPod("web", shellPod(`echo $$ >>$SHARED/pids; exec sleep 600`))
	own := h.awaitPIDs("pids", 1)[0]
	shim := must(strconv.Atoi(processStat(own)[1]))(t)
	record := filepath.Join(must(os.Readlink(fmt.Sprintf("/proc/%d/cwd", own)))(t), "..", "process.json")
	check(t, h.n.Close())
	check(t, syscall.Kill(-shim, syscall.SIGKILL))
	h.awaitDeath(own, shim)

	time.Sleep(20 * time.Millisecond) // start times are in hundredths of a second
	foreign := exec.Command("sleep", "600")
	foreign.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	check(t, foreign.Start())
	defer foreign.Wait()
	defer foreign.Process.Kill()

	pid := func(pid int) string { return fmt.Sprintf(`"pid":%d,`, pid) }
	text := strings.NewReplacer(pid(own), pid(foreign.Process.Pid), pid(shim),
		pid(foreign.Process.Pid)).Replace(string(must(os.ReadFile(record))(t)))
	check(t, os.WriteFile(record, []byte(text), 0o600))
	if strings.Count(text, pid(foreign.Process.Pid)) != 2 {
		t.Fatalf("the record is %s", text)
	}

	h.restartNode("n1")
	h.awaitPIDs("pids", 2)
	h.deletePod("web")
	h.awaitRemoval("web")
	if !isProcessAlive(foreign.Process.Pid) {
		t.Error("another's process was killed")
	}
}

func TestConfigureChangesTheCommand(t *testing.T) {
	t.Parallel()
	const nobody = 65534
	configure := func(cmd *exec.Cmd, r cluster.Running) error {
		switch r.Name {
		case "wrapped":
			cmd.Args, cmd.Env = append([]string{"nice", "-n", "19"}, cmd.Args...), append(cmd.Env, "ADDED=yes")
		case "refused":
			return errors.New("not here")
		case "piped":
			cmd.Stdout = &strings.Builder{}
		case "user":
			cmd.Dir, cmd.SysProcAttr.Credential = "/", &syscall.Credential{Uid: nobody, Gid: nobody}
		}

		return nil
	}

	h := startLocalProcesses(t, cluster.LocalConfig{
		Node: cluster.Config{Run: cluster.Processes{Configure: configure}.Run},
	})

	cases := map[string]string{
		"wrapped": "exit status 3*: 19 yes",
		"refused": "Configure: not here",
		"piped":   "only files as output",
	}
	if canChangeUser() {
		cases["user"] = "exit status 3* 65534"
	}

	for name, want := range cases {
		h.putPod(name, shellJob(`echo $(nice) $ADDED $(id -u); exit 3`))
		got := h.awaitExit(name).Message + ": " + h.readLog(name)
		if before, after, _ := strings.Cut(want, "*"); !strings.Contains(got, before) || !strings.Contains(got, after) {
			t.Errorf("%s: %q; want %q", name, got, want)
		}
	}
}

// canChangeUser is false for an ordinary user, and for root of a user namespace that has no other.
func canChangeUser() bool {
	cmd := exec.Command("/bin/sh", "-c", ":")
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	return os.Geteuid() == 0 && cmd.Run() == nil
}

func TestProcessesRefuseBadFields(t *testing.T) {
	t.Parallel()
	_, typed := errors.AsType[*clusterparts.FieldError](cluster.Processes{}.Run(t.Context(), cluster.Running{}))
	if !typed {
		t.Error("a Running that no node has made is not refused")
	}

	plain := t.TempDir()
	fields := map[string]cluster.Processes{
		"env":      {Env: []string{"A=1", "B"}},
		"relative": {Cgroup: "pods"},
		"plain":    {Cgroup: plain + "/pods"},
	}
	h := startLocalProcesses(t, cluster.LocalConfig{
		Node: cluster.Config{Run: func(ctx context.Context, r cluster.Running) error {
			return fields[r.Name].Run(ctx, r)
		}},
	})

	for name, want := range map[string]string{
		"env":      "Env[1]",
		"relative": "Cgroup",
		"plain":    "not in a cgroup of version 2",
	} {
		h.putPod(name, shellJob("true"))
		if exit := h.awaitExit(name); !strings.Contains(exit.Message, want) {
			t.Errorf("%s: %q; want %q", name, exit.Message, want)
		}
	}

	if made := must(os.ReadDir(plain))(t); len(made) > 0 {
		t.Errorf("it has made %v in a plain directory", made)
	}
}

func TestOutputCanBeOpenedAgain(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.putPod("p",
		shellJob(`echo one; echo two >/dev/stderr; echo three | tee /dev/stderr >/dev/null; seq 100000 >/dev/stdout`))
	h.awaitExit("p")
	rest, found := strings.CutPrefix(h.readLog("p"), "one\ntwo\nthree\n")
	if first, last := expectSequence(t, rest); !found || first != 1 || last != 100000 {
		t.Errorf("its log begins with %.30q, and has the numbers %d to %d", h.readLog("p"), first, last)
	}
}

// TestProcessesAsOrdinaryUser runs this without a cgroup.
func TestDaemonThatKeepsItsOutputIsKilled(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{})
	h.putPod("p", shellJob(
		`setsid sh -c 'echo $$ >>$SHARED/pid; exec sleep 600' & until [ -s $SHARED/pid ]; do sleep 0.01; done`,
	))
	h.awaitExit("p")
	if isProcessAlive(h.awaitPIDs("pid", 1)[0]) {
		t.Error("it lives on")
	}
}

func TestStatusHasNoValueOfEnv(t *testing.T) {
	t.Parallel()
	h := startLocalProcesses(t, cluster.LocalConfig{
		Node: cluster.Config{Run: cluster.Processes{Env: []string{"KEY=hunter3"}}.Run},
	})
	for name, c := range map[string]struct {
		command, probe []string
		path, want     string
	}{
		"one-word": {command: []string{"mysql -p$(PW)"}, want: `"mysql -p$(PW)"`},
		"path":     {command: []string{"mysql"}, path: "/$(PW)", want: "in the pod's PATH"},
		"probe":    {probe: []string{"mysql -p$(PW)"}, want: `"mysql -p$(PW)"`},
		"output":   {probe: []string{"sh", "-c", "printf %500s | tr ' ' x; echo $PW $KEY; exit 1"}, want: "x$(PW) $(KEY)"},
	} {
		p := workload.Pod{
			Command: c.command,
			Restart: workload.Never,
			Env:     map[string]string{"PW": "hunter2-and-a-long-rest"},
		}
		if c.path != "" {
			p.Env["PATH"] = c.path
		}

		if c.probe != nil {
			p.Command = []string{"sleep", "600"}
			p.Liveness = &workload.Probe{Command: c.probe, Period: time.Millisecond, Timeout: patience, Failures: 1}
		}

		h.putPod(name, p)
		if got := h.awaitExit(name).Message; strings.Contains(got, "hunter") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q; want %q", name, got, c.want)
		}
	}
}

func TestPodsAreKilledBeforeTheNode(t *testing.T) {
	t.Parallel()
	own := must(strconv.Atoi(strings.TrimSpace(string(must(os.ReadFile("/proc/self/oom_score_adj"))(t)))))(t)
	h := startLocalProcesses(t, cluster.LocalConfig{})
	for memory, want := range map[int64]int{0: 1000, 1 << 20: min(max(own+2, 999), 1000)} {
		p, name := shellJob("cat /proc/self/oom_score_adj"), fmt.Sprint("p", memory)
		p.Requests = map[string]int64{"memory": memory}
		h.putPod(name, p)
		h.awaitExit(name)
		if h.readLog(name) != fmt.Sprintln(want) {
			t.Errorf("with a request of %d its score is %q, want %d", memory, h.readLog(name), want)
		}
	}
}
