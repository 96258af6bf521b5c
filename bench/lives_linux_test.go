package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var (
	livesCount    = flag.Int("lives", 0, "compare so many lives of a pod with a kubelet, from "+scale.SeedEnv)
	livesAtOnce   = flag.Int("lives.parallel", 12, "how many lives run at once")
	livesTries    = flag.Int("lives.tries", 3, "how often a life may run on the kubelet until both sides agree")
	livesPatience = flag.Duration("lives.patience", 3*time.Minute, "after how long a step counts as stuck")
	livesRecords  = flag.String("lives.records", "", "a directory for the records; the kubelet's are used again")
)

// A kubelet has races of its own, so a life that differs runs again there. On the orchestrator each life runs once, so
// that no second try hides a race.
func TestLivesAsOnKubelet(t *testing.T) {
	if *livesCount == 0 {
		t.Skip("it runs nightly, with -lives")
	}

	pins := readPins(t)
	lives := generateLives(t, *livesCount)
	ours, theirs := lifeRecords{}, loadRecords(t, "kubelet", lives)
	ours.complete(t, "orchestrator", (*platform).installOrchestrator, lives)

	for try := 1; len(lives) > 0 && try <= max(*livesTries, 1); try++ {
		theirs.complete(t, "kubelet", (*platform).installKubelet, lives)

		var differing []*life
		for _, l := range lives {
			differences := strings.Join(pins.remove(compareLife(l, theirs[l], ours[l])), "\n")
			switch {
			case differences == "":
				continue
			case try < *livesTries:
				t.Logf("life %d runs again on the kubelet, for:\n%s", l.seed, differences)
			default:
				t.Errorf("life %d differs; %s=%[1]d and -lives=1 repeat it\n"+
					"%[3]s\n\n%s\n\nkubelet:\n%s\norchestrator:\n%s",
					l.seed, scale.SeedEnv, differences, l.manifest(), theirs[l].describe(l), ours[l].describe(l))
			}
			differing = append(differing, l)
		}

		t.Logf("try %d: %d of %d lives differ", try, len(differing), len(lives))
		lives, theirs = differing, lifeRecords{}
	}
}

func TestPinsOfLivesHideNoWrongEnding(t *testing.T) {
	record := func(phase corev1.PodPhase, code int32, notes ...string) *lifeRecord {
		status := corev1.ContainerStatus{Name: "main-0"}
		status.State.Terminated = &corev1.ContainerStateTerminated{ExitCode: code}
		pod := &corev1.Pod{Status: corev1.PodStatus{Phase: phase, ContainerStatuses: []corev1.ContainerStatus{status}}}
		return &lifeRecord{Steps: []stepRecord{{Notes: notes}}, Versions: []*corev1.Pod{pod}}
	}

	pins, theirs := readPins(t), record("Failed", 7, "main-0 signal-15")
	for fault, ours := range map[string]*lifeRecord{
		"none":           theirs,
		"no final phase": record("Running", 7, "main-0 signal-15"),
		"a made-up code": record("Failed", killedCode, "main-0 signal-15"),
		"no signal":      record("Failed", 7, "main-0 killed"),
		"an early probe": record("Failed", 7, "main-0 signal-15", "main-0 readiness"),
	} {
		differences := pins.remove(compareLife(&life{ending: "deletion"}, theirs, ours))
		if (len(differences) == 0) != (ours == theirs) {
			t.Errorf("with the fault %q, the differences are %q", fault, differences)
		}
	}
}

// generateLives returns count lives at any scale.
func generateLives(t *testing.T, count int) (lives []*life) {
	for seed := range scale.Seeds(t, int(float64(count)/scale.Factor())+1) {
		lives = append(lives, generateLife(seed))
	}
	return lives[:count]
}

// installKubelet measures volumes more often than each minute, for the evictions. It keeps ended containers, whose
// removal would take their exits out of the status at any moment.
func (p *platform) installKubelet() {
	const flags = " --volume-stats-agg-period 5s --minimum-container-ttl-duration 1h"
	p.must(p.boot(p.t.Context(), kubeFlags{kubelet: flags}))
	p.must(p.importImage(p.dir + "/program.tar"))
}

type lifeRecords map[*life]*lifeRecord

// complete runs the lives that have no record, on a new machine.
func (records lifeRecords) complete(t *testing.T, side string, install func(*platform), lives []*life) {
	missing := slices.DeleteFunc(slices.Clone(lives), func(l *life) bool { return records[l] != nil })
	if len(missing) == 0 {
		return
	}

	var observed []*lifeRecord
	passed := t.Run(side, func(t *testing.T) {
		p := preparePlatform(t, "./puppet")
		install(p)
		observed = p.runLives(missing)
	})
	if !passed {
		t.FailNow()
	}
	if observed == nil {
		t.Fatalf("the %s has not run", side)
	}

	for i, l := range missing {
		records[l] = observed[i]
		saveRecord(t, side, l, observed[i])
	}
}

func (p *platform) runLives(lives []*life) []*lifeRecord {
	records := make([]*lifeRecord, len(lives))
	var runs errgroup.Group
	runs.SetLimit(*livesAtOnce)
	for i, l := range lives {
		runs.Go(func() error {
			records[i] = p.runLife(l)
			if records[i].Stuck != "" {
				p.t.Logf("life %d: %s", l.seed, records[i].Stuck)
			}
			return nil
		})
	}
	p.must(runs.Wait())

	p.flushEvents()
	for _, event := range p.listEvents("involvedObject.kind=Pod") {
		if i := slices.IndexFunc(lives, func(l *life) bool { return l.pod.Name == event.InvolvedObject.Name }); i >= 0 {
			records[i].Events = append(records[i].Events, event)
		}
	}

	cpu, err := p.CPU()
	p.must(err)
	p.t.Logf("%d lives, %.0f s of CPU", len(lives), cpu.Seconds())
	return records
}

// flushEvents waits for an event of one more pod. A node sends its events in order, and a busy kubelet minutes late.
func (p *platform) flushEvents() {
	_, err := p.fetch(p.t.Context(), "POST", podsPath("default"),
		fmt.Sprintf(kubePodManifest, "last", puppetImage, "/puppet"))
	p.must(err)

	for began := time.Now(); time.Since(began) < *livesPatience; time.Sleep(3 * time.Second) {
		if len(p.listEvents("involvedObject.name=last,reason=Started")) > 0 {
			return
		}
	}
	p.t.Logf("events may be missing, since the last pod has only these: %v", p.listEvents("involvedObject.name=last"))
}

func (p *platform) listEvents(selector string) []corev1.Event {
	text, err := p.fetch(p.t.Context(), "GET", "api/v1/namespaces/default/events?fieldSelector="+selector, "")
	p.must(err)

	var list corev1.EventList
	p.must(json.Unmarshal([]byte(text), &list))
	return list.Items
}

func (l *life) recordPath(side string) string {
	return filepath.Join(*livesRecords, fmt.Sprintf("%d-%s.json", l.seed, side))
}

func saveRecord(t *testing.T, side string, l *life, record *lifeRecord) {
	if *livesRecords == "" {
		return
	}

	text, _ := json.Marshal(record) // plain fields
	if err := os.WriteFile(l.recordPath(side), text, 0o644); err != nil {
		t.Fatal(err)
	}
}

// loadRecords cannot tell that an edit of the generator has outdated a record.
func loadRecords(t *testing.T, side string, lives []*life) lifeRecords {
	records := lifeRecords{}
	for _, l := range lives {
		text, err := os.ReadFile(l.recordPath(side))
		if err != nil {
			continue // the life runs
		}

		records[l] = &lifeRecord{}
		if err := json.Unmarshal(text, records[l]); err != nil {
			t.Fatalf("reading %s: %v", l.recordPath(side), err)
		}
	}

	return records
}
