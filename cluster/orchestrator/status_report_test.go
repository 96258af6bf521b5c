package orchestrator

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestStatusCheckNamesEachProblem(t *testing.T) {
	for want, change := range map[string]func(*statusReport){
		"<nil>":                            func(*statusReport) {},
		`"TooFewServers"`:                  func(r *statusReport) { r.quorum.Voters = r.quorum.Voters[:1] },
		`"NoServerMayFail"`:                func(r *statusReport) { r.quorum.Voters = nil },
		`"NoServerMayFail,UnhealthyVoter"`: func(r *statusReport) { r.quorum.Voters[0].Healthy = false },
		`"StoreFull"`:                      func(r *statusReport) { r.addStore(&raftstore.Stats{Size: 95, Quota: 100}) },
		`"DuplicateServer"`:                func(r *statusReport) { r.addStore(&raftstore.Stats{NameConflicts: 1}) },
		`"ClockSkew"`: func(r *statusReport) {
			r.addConditions("w1", map[string]string{"ClockSkew": "off", "Outdated": "ignored"})
		},
		`"BackupsFail"`: func(r *statusReport) {
			r.stats.Addons = map[string]any{backup.AddonName: backup.Stats{Failure: "no disk"}}
		},
		`"SupervisorTooOld"`: func(r *statusReport) {
			r.stats.Addons = map[string]any{"containers": container.Stats{KeeperOutdated: true, KeeperTooOld: true}}
		},
		`"TwinCluster"`: func(r *statusReport) {
			r.quorum.Problems = []raftstore.QuorumProblem{{Cause: raftstore.CauseOtherCluster, Node: "t", From: "s1"}}
		},
	} {
		r := newStatusReport()
		for _, name := range []string{"s1", "s2", "s3"} {
			r.quorum.Voters = append(r.quorum.Voters, raftstore.Voter{Name: name, Healthy: true})
		}

		change(r)
		r.addTolerance(registry.Redundancy{FailureTolerance: 2})
		r.addBackups()
		r.addTwins()
		r.addSupervisor()
		expectWords(t, fmt.Sprint(r.check([]string{"Outdated"})), want)
	}
}

func TestStatusPrintsJSONWithoutANode(t *testing.T) {
	for _, flags := range [][]string{{"-config", os.DevNull, "-dir", t.TempDir()}, {"-config", "missing.yaml"}} {
		var out bytes.Buffer
		code := Run(t.Context(), Options{}, append([]string{"status", "-json"}, flags...), nil, &out, io.Discard)

		var r statusReport
		err := json.Unmarshal(out.Bytes(), &r)
		if code != exitFailure || err != nil || !r.has(codeNoAnswer) || r.Nodes == nil {
			t.Errorf("%q gives the exit code %d, and %s: %v", flags, code, &out, err)
		}
	}
}

func TestStatusPageHasAllMembersAndCodes(t *testing.T) {
	source, sourceErr := os.ReadFile("status_report.go")
	page := readChapter(t, "docs/monitoring.md", "Check cluster health")
	names := regexp.MustCompile(`(?:json:|(?:code|vote)\w+ += )"(\w+)`).FindAllStringSubmatch(string(source), -1)
	if len(names) == 0 {
		t.Fatal(sourceErr)
	}

	for _, name := range names {
		if !strings.Contains(page, "`"+name[1]+"`") {
			t.Errorf("the page lacks %s", name[1])
		}
	}
}

func TestKubeconfigIsRenewedWhenOldOrFromTheFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lead, saves atomic.Int64
		clock := func() time.Time { return time.Now().Add(time.Duration(lead.Load())) }
		go renewKubeconfig(t.Context(), clock, func(context.Context) error {
			saves.Add(1)
			return nil
		})
		time.Sleep(time.Second)

		var got []int64
		for _, step := range []time.Duration{0, 48 * time.Hour, 0, kubeconfigLifetime} {
			lead.Store(int64(step))
			time.Sleep(time.Minute)
			got = append(got, saves.Load())
		}

		if want := []int64{0, 0, 1, 2}; !slices.Equal(got, want) {
			t.Errorf("the counts of renewals are %v; want %v", got, want)
		}
	})
}
