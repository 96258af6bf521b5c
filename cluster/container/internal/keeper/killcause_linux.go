package keeper

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// oomInterval is the least time that a shell has to exit with the code of a child that was killed for memory.
const oomInterval = time.Second

// oomLedger assigns a run's kills for memory to its commands, since the kernel only counts them. All numbers are values
// of that count. The zero value works.
type oomLedger struct {
	mu       sync.Mutex // held across reads of /proc, which do not wait
	assigned int64
	survived map[*process]int64 // by the process of each command that runs
}

// noteSurvivors is called whenever a command starts, since that may kill another, and from time to time.
func (l *oomLedger) noteSurvivors(kills int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for p, survived := range l.survived {
		if survived < kills && !p.isDying() {
			l.survived[p] = kills
		}
	}
}

func (l *oomLedger) add(p *process, kills int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.survived == nil {
		l.survived = map[*process]int64{}
	}
	l.survived[p] = kills
}

func (l *oomLedger) remove(p *process) (survived int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer delete(l.survived, p)
	return l.survived[p]
}

// assign takes one kill that has come after an earlier count, and that no other command has taken.
func (l *oomLedger) assign(earlier, kills int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	next := max(earlier, l.assigned) + 1
	if next > kills {
		return false
	}

	l.assigned = next
	return true
}

// awaitExit returns how the command's process has ended, and why. Call it once.
func (e *execution) awaitExit() Exit {
	ledger, group := &e.run.commands.ooms, e.run.plan.Cgroup
	ledger.add(e.process, e.earlierOOMKills)

	earlier, latest := e.earlierOOMKills, e.earlierOOMKills
	for !chans.IsClosed(e.ended) {
		select {
		case <-e.ended:
		case <-time.After(oomInterval):
			earlier, latest = latest, group.OOMKills()
			ledger.noteSurvivors(latest)
		}
	}

	// A process that has exited by itself may pass on the code of a child, whose kill it has survived.
	if survived := ledger.remove(e.process); e.diedOfSignal {
		earlier = survived
	}

	exit := e.exit
	if exit.Code == killedCode && !e.wasKilled.Load() {
		exit.OOMKilled = ledger.assign(earlier, group.OOMKills())
		exit.WithContainer = e.run.doomed.Err() != nil || e.run.process.isDying()
	}
	if exit.OOMKilled {
		e.run.noteSurvival(group.OOMKills())
	}

	return exit
}

// isDying reports whether the process has got SIGKILL, is exiting, or has ended.
func (p *process) isDying() bool {
	pending, _ := strconv.ParseUint(readStatus(p.pid, "ShdPnd"), 16, 64) // it may have ended
	hasMemory := readStatus(p.pid, "VmSize") != ""
	return pending&(1<<(unix.SIGKILL-1)) != 0 || !hasMemory || chans.IsClosed(p.ended)
}

// readStatus returns the last column of a line in the status of a process, or "".
func readStatus(pid int, key string) string {
	status, _ := os.ReadFile(procfs.Path(pid, "status")) // it may have ended
	_, rest, _ := strings.Cut(string(status), "\n"+key+":")
	line, _, _ := strings.Cut(rest, "\n")
	return line[strings.LastIndexByte(line, '\t')+1:]
}
