package process_test

import (
	"os/exec"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestOnlyACopyOfAllPodsKeepsTheNodeFromStarting(t *testing.T) {
	scale.Gate(t)

	const aged = "sleep 0.1; " // the times of files are coarse
	const swap = "cp -a pods/default_a copy; mv pods/default_a "
	const back = "; mv copy pods/default_a"
	for name, c := range map[string]struct {
		change, kept string
		starts       bool
	}{
		"original moved":   {change: "mkdir old; " + swap + "old" + back, starts: true},
		"among other pods": {change: aged + "mkdir -p old/pods; " + swap + "old/pods" + back, starts: true},
		"original renamed": {change: swap + "pods/default_a.old" + back, kept: "pods/default_a.old", starts: true},
		"original deleted": {change: "cp -a pods/default_a copy; rm -r pods/default_a" + back, starts: true},

		"all copied":            {change: aged + "mv pods old; cp -a old pods"},
		"all copied, deleted":   {change: aged + "mv pods old; cp -a old pods; rm -r old"},
		"all in an earlier dir": {change: "cp -a pods/. early; mkdir old; mv pods old; mv early pods"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := startLocalProcesses(t, cluster.LocalConfig{})
			dir := h.n.Config().Dir
			operate := func(script string) {
				cmd := exec.Command("sh", "-ec", script)
				cmd.Dir = dir
				if output, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", script, err, output)
				}
			}

			var stat unix.Statx_t
			check(t, unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_BTIME, &stat))
			if stat.Mask&unix.STATX_BTIME == 0 {
				t.Skip("the file system does not know when a file was made")
			}

			operate("mkdir early")
			h.putPod("a", shellPod(`echo $$ >>$SHARED/pids; exec sleep 600`))
			h.awaitReady("a")
			pid := h.awaitPIDs("pids", 1)[0]
			check(t, h.n.Close())
			operate(c.change)

			n, err := h.Start("n1")
			if (err == nil) != c.starts {
				t.Fatalf("the start returns %v", err)
			}
			if !c.starts {
				shim := must(strconv.Atoi(processStat(pid)[1]))(t)
				check(t, unix.Kill(-shim, unix.SIGKILL))
				h.awaitDeath(pid, shim)
				return
			}

			h.n = n
			check(t, n.WaitReady(h.limited()))
			operate("ls " + c.kept)
			if !isProcessAlive(pid) {
				t.Error("the process has ended")
			}

			h.deletePod("a")
			h.awaitRemoval("a")
			h.awaitDeath(pid)
		})
	}
}
