package ticketstest

import (
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/site"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var runsTrials = flag.Bool("tickets", false, "run the trials of examples/tickets, which take minutes")

var replicaNames = []string{"a", "b", "c"}

// Each fault hits the leader of the store, and then the leader of the job. The seed gives the order of the faults.
func TestProcessesUnderFaults(t *testing.T) {
	requireTrial(t)
	program := buildService(t)

	for seed := range scale.Seeds(t, 1) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			tr := startTrial(t, program)
			names := slices.Sorted(maps.Keys(faults))
			for _, i := range mathrand.New(mathrand.NewPCG(seed, 0)).Perm(len(names)) {
				must(t, tr.injectAtLeaders(names[i]))
			}

			must(t, tr.finish())
		})
	}
}

var plantedFaults = []struct {
	name, patch, fault string
	want               error
}{
	{"no fence", "internal/testing/ticketstest/testdata/no-fence.patch", "a pause before the job's write", ErrLateWrite},
	{"local read", "internal/testing/ticketstest/testdata/local-read.patch", "a partition", ErrNotLinearizable},
	{"no fsync", "raftstore/wal/testdata/faults/no-sync.patch", "a power cut of all", ErrNotLinearizable},
}

// Each check can fail, and for the right reason.
func TestTrialFindsPlantedFaults(t *testing.T) {
	requireTrial(t)

	for _, planted := range plantedFaults {
		t.Run(planted.name, func(t *testing.T) {
			program := buildService(t, planted.patch)

			// An old leader's write is in a race with the news of its successor.
			var found error
			for try := 0; try < 5 && found == nil && !t.Failed(); try++ {
				t.Run("try", func(t *testing.T) {
					tr := startTrial(t, program)
					fenced := tr.injectAtLeaders(planted.fault)
					found = errors.Join(fenced, tr.finish())
				})
			}

			t.Log("found:", found)
			if !errors.Is(found, planted.want) {
				t.Errorf("want: %v", planted.want)
			}
		})
	}
}

func requireTrial(t *testing.T) {
	if !*runsTrials {
		t.Skip("it runs nightly, with -tickets")
	}

	need.Machines(t)
	need.LoopDisks(t)
	need.Programs(t, "ip", "nft", "gcc", "git")
}

// trial is three replicas under load.
type trial struct {
	t        *testing.T
	replicas []*replica
	load     *Load

	site   *site.Site
	secret string
}

func startTrial(t *testing.T, program string) *trial {
	s, err := site.Open(t.TempDir(), site.Program{Name: "tickets", Path: program})
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })

	tr := &trial{t: t, site: s, secret: rand.Text()}
	tr.bootUnderLoad(replicaNames)
	return tr
}

// bootUnderLoad gives the trial new replicas and a new load. Earlier ones keep running.
func (tr *trial) bootUnderLoad(names []string) {
	tr.replicas = nil
	var addrs []string
	for _, name := range names {
		r := bootReplica(tr.t, tr.site, name, tr.secret)
		tr.replicas = append(tr.replicas, r)
		addrs = append(addrs, r.client.addr)
	}

	tr.load = StartLoad(tr.t, tr.site.Outside, 150*time.Millisecond, addrs...)
	tr.awaitWrites(tr.replicas)
}

// injectAtLeaders returns the verdict on the fence.
func (tr *trial) injectAtLeaders(name string) error {
	for _, findVictim := range []func() *replica{tr.storeLeader, tr.jobLeader} {
		victim := findVictim()
		tr.t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), victim.Name, name)
		faults[name](tr, victim)

		tr.awaitWhole()
		tr.awaitWrites(tr.replicas)
		if err := CheckFence(tr.readReports(victim)); err != nil {
			return err
		}
	}

	return nil
}

// finish returns the verdict on the history.
func (tr *trial) finish() error {
	tr.load.Stop()

	calls := tr.load.Calls()
	acknowledged, failed := CountWrites(calls)
	tr.t.Logf("%d calls, with %d acknowledged and %d failed writes; the job has had %d leaders",
		len(calls), acknowledged, failed, len(tr.readReports(tr.replicas[0])))
	return CheckHistory(calls)
}

func (tr *trial) named(name string) *replica { return tr.replicas[slices.Index(replicaNames, name)] }

func (tr *trial) othersThan(victim *replica) []*replica {
	return slices.DeleteFunc(slices.Clone(tr.replicas), func(r *replica) bool { return r == victim })
}

func (tr *trial) awaitWhole() (leader Status) {
	Await(tr.t, "three voters", func() (err error) {
		var clients []*Client
		for _, r := range tr.replicas {
			r.checkRunning()
			clients = append(clients, r.client)
		}

		leader, err = CheckWhole(tr.t.Context(), clients)
		return err
	})
	return leader
}

func (tr *trial) awaitWrites(replicas []*replica) {
	for _, r := range replicas {
		tr.load.AwaitWrites(tr.t, r.client.addr)
	}
}

// awaitTakeover waits until the other replicas take writes, and one of them does the job.
func (tr *trial) awaitTakeover(victim *replica) {
	others := tr.othersThan(victim)
	tr.awaitWrites(others)
	tr.awaitJobAmong(others)
}

func (tr *trial) storeLeader() *replica { return tr.named(tr.awaitWhole().Leader) }

func (tr *trial) jobLeader() *replica { return tr.awaitJobAmong(tr.replicas) }

// awaitJobAmong waits until one of the replicas has made a new write as the job's leader.
func (tr *trial) awaitJobAmong(replicas []*replica) (leader *replica) {
	before := tr.readReports(replicas[0])
	Await(tr.t, "the job", func() error {
		reports := tr.readReports(replicas[0])
		if len(reports) == 0 {
			return errors.New("there is no report")
		}

		latest := reports[len(reports)-1]
		leader = tr.named(latest.Leader)
		if slices.Contains(before, latest) || !slices.Contains(replicas, leader) {
			return fmt.Errorf("the latest report is %+v", latest)
		}
		return nil
	})
	return leader
}

func (tr *trial) readReports(from *replica) (reports []Report) {
	Await(tr.t, "the reports", func() (err error) {
		reports, err = from.client.Reports(tr.t.Context())
		return err
	})
	return reports
}
