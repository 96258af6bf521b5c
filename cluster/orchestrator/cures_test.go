package orchestrator

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
	"github.com/clusterparts/clusterparts/raftstore"
)

// callInDirectory returns a call on the node n2, whose directory has these files.
func callInDirectory(t *testing.T, files map[string]string) *Call {
	p, err := newProgram(Options{})
	if err != nil {
		t.Fatal(err)
	}

	s := &settings{Name: "n2", Dir: t.TempDir()}
	for name, text := range files {
		dirErr := os.MkdirAll(filepath.Dir(s.path(name)), 0o700)
		if err := errors.Join(dirErr, os.WriteFile(s.path(name), []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}

	return &Call{program: p, settings: s}
}

func expectWords(t *testing.T, said string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(said, want) {
			t.Errorf("%q is not in:\n%s", want, said)
		}
	}
}

func TestNodeThatEndsNamesItsCure(t *testing.T) {
	server := map[string]string{"store/log": "", "credentials/node.key": ""}
	for name, c := range map[string]struct {
		files map[string]string
		err   error
		wants []string
	}{
		"old copy": {server, raftstore.ErrRolledBack, []string{" store.old\n  orchestrator join SERVER"}},
		"forgotten server": {server, raftstore.ErrRemoved, []string{
			`"orchestrator token server"`, " store.old\n",
			" credentials.old\n  ORCHESTRATOR_TOKEN=TOKEN orchestrator join",
		}},
		"forgotten worker": {
			map[string]string{"worker/joined.json": `{"name": "n2"}`}, raftstore.ErrRemoved,
			[]string{`"orchestrator token worker -name n2"`, " worker.old\n"},
		},
		"other name": {
			map[string]string{"worker/joined.json": `{"name": "n1"}`}, &clusterparts.FieldError{Path: "Name"},
			[]string{`has joined as "n1"; correct the setting`, `"orchestrator leave"`},
		},
		"damaged key of Secrets": {
			map[string]string{"secrets.key": "short"}, errors.New("it has 5 bytes"),
			[]string{"Put your copy", " secrets.key.old\n"},
		},
		"damaged credentials": {
			map[string]string{"credentials/authority.json": "{"}, errors.New("it is damaged"),
			[]string{"Put a copy", " credentials.old\n"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			call := callInDirectory(t, c.files)
			expectWords(t, call.program.addCure(call.settings, c.err).Error(), c.wants...)
		})
	}

	// A revoked token is no reason to move anything.
	call := callInDirectory(t, server)
	if err := call.program.addCure(call.settings, state.ErrRevoked); err.Error() != state.ErrRevoked.Error() {
		t.Errorf("a revoked token gives %v", err)
	}
}

func TestServerThatHasLeftIsToldHowToJoinAgain(t *testing.T) {
	call := callInDirectory(t, map[string]string{departureFile: "", kubeconfigFile: ""})
	for _, given := range [][]string{nil, {"10.0.0.1"}} {
		_, _, err := call.program.chooseServers(call.settings, given)
		expectWords(t, fmt.Sprint(err), "has left its cluster", " store.old\n", "=TOKEN orchestrator join SERVER")
	}
}

func TestServerThatHasLeftIsNotRecoveredWhileItIsSetUpToJoin(t *testing.T) {
	call := callInDirectory(t, map[string]string{departureFile: ""})
	call.settings.Join = []string{"10.0.0.1"}
	call.Flags = new(backup.RecoverOptions)

	expectWords(t, fmt.Sprint(recoverServer(t.Context(), call)), "remove the settings join and token")
}

func TestStatusAwaitsNoFourthCopyOfAnImage(t *testing.T) {
	var seven raftstore.Quorum
	for i := range 7 {
		seven.Voters = append(seven.Voters, raftstore.Voter{Name: fmt.Sprint("s", i), Healthy: true})
	}

	images := registry.Redundancy{FailureTolerance: 2, FewestCopies: []string{"app:1"}}
	if text := describeTolerance(seven, images); text != "2 servers may fail.\n" {
		t.Errorf("status says %q", text)
	}
}

func TestNoCommandAdvisesANewCluster(t *testing.T) {
	_, err := callInDirectory(t, map[string]string{"store/log": ""}).dialNode(t.Context())
	expectWords(t, fmt.Sprint(err), `"orchestrator up -existing"`)

	call := callInDirectory(t, nil)
	_, err = call.dialNode(t.Context())
	if !errors.Is(err, errNoNode) || strings.Contains(err.Error(), "orchestrator up") {
		t.Errorf("an empty directory gives %v", err)
	}

	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := call.dialNode(interrupted); errors.Is(err, errNoNode) || !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted command gives %v", err)
	}
}

func TestAdviceWithoutAMajorityFitsTheCause(t *testing.T) {
	p := callInDirectory(t, nil).program
	silent := raftstore.QuorumProblem{Cause: raftstore.CauseUnreachable, Node: "s3"}

	for _, c := range []struct {
		heard, voters int
		cause         raftstore.QuorumCause // of s2
		want          string
	}{
		{0, 3, "", "new addresses"},
		{1, 4, "", "Start the other"},
		{1, 3, raftstore.CauseUnproven, "wait for the election"},
		{0, 3, raftstore.CauseOtherCluster, `move the subdirectory "store"`},
		{1, 3, raftstore.CauseDisk, "s2 runs, but its disk takes no writes: mend that disk. Bring back s3."},
		{1, 3, raftstore.CauseUnreachable, "s1 cannot call its port"},
		{0, 3, raftstore.CauseClock, "clocks of s1 and s2"},
		{0, 3, raftstore.CauseCertificate, "refused between s1 and s2"},
	} {
		store := raftstore.Stats{Voters: c.voters, FreshContacts: c.heard}
		problems := []raftstore.QuorumProblem{{Cause: c.cause, Node: "s2", From: "s1"}, silent}
		expectWords(t, p.adviseWithoutMajority(store, problems), c.want)
	}
}

func TestUninstallAdvisesToForgetOnlyItsOwnNode(t *testing.T) {
	call := callInDirectory(t, nil)
	report := uninstall.Report{Role: cluster.ServerRole}
	wasReady := nodeTraces{hasDir: true, wasReadyServer: true}

	expectWords(t, call.describeRemoval(report, wasReady), `run "orchestrator forget n2"`)
	expectWords(t, call.describeRemoval(report, nodeTraces{hasDir: true}), "only if", "this machine's address")
	expectWords(t, call.describeRemoval(uninstall.Report{}, nodeTraces{}), "does not exist")
}

func TestNoMessageAdvisesToEmptyTheNodesDirectory(t *testing.T) {
	p := callInDirectory(t, nil).program

	found := 0
	for _, dir := range []string{"raftstore", "cluster/internal/control/heartbeat"} {
		messages, _ := readMessages(t, dir)
		for _, message := range messages {
			if !strings.Contains(message, "empty ") || !strings.Contains(message, " directory") {
				continue
			}

			found++
			if said := p.reword(message); !strings.Contains(said, `"store"`) {
				t.Errorf("%s says %q", dir, said)
			}
		}
	}

	if found == 0 {
		t.Error("no message was checked")
	}
}

func archiveWithComment(t *testing.T, comment string) string {
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	compressed.Comment = comment
	archive := tar.NewWriter(compressed)

	headerErr := archive.WriteHeader(&tar.Header{Name: "./", Typeflag: tar.TypeDir})
	if err := errors.Join(headerErr, archive.Close(), compressed.Close()); err != nil {
		t.Fatal(err)
	}

	return out.String()
}

func TestBackupReplacesOnlyABackupOfItsKind(t *testing.T) {
	ofStore, err := os.ReadFile("../apiserver/internal/scenarios/testdata/format1.backup")
	if err != nil {
		t.Fatal(err)
	}

	s := callInDirectory(t, map[string]string{
		"empty":   "",
		"key":     strings.Repeat("k", secretsKeyBytes),
		"store":   string(ofStore),
		"claim":   archiveWithComment(t, "clusterparts claim"),
		"sources": archiveWithComment(t, ""),
	}).settings

	for _, name := range []string{"missing", "empty", "key", "store", "claim", "sources"} {
		isFree := name == "missing" || name == "empty"
		if err := checkMayOverwrite(s.path(name), "", isStoreBackup); (err == nil) != (isFree || name == "store") {
			t.Errorf("backup over the file %s gives %v", name, err)
		}
		if err := checkMayOverwrite(s.path(name), "", mover.IsBackup); (err == nil) != (isFree || name == "claim") {
			t.Errorf("volume backup over the file %s gives %v", name, err)
		}
	}
}
