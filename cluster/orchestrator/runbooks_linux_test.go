package orchestrator_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestEachRunbookHasATest(t *testing.T) {
	var tests strings.Builder
	for _, file := range must(filepath.Glob("*_test.go")) {
		tests.WriteString(readText(file))
	}

	for heading, text := range readSections(runbooksPage) {
		if strings.Count(text, "```") != 2*(strings.Count(text, "```console")+strings.Count(text, "```yaml")) {
			t.Errorf("the section %q must have all its commands in blocks of the language console", heading)
		}

		isFollowed := strings.Contains(tests.String(), fmt.Sprintf("openRunbook(t, runbooksPage, %q", heading))
		if consoleBlock.MatchString(text) && !isFollowed {
			t.Errorf("no test follows the section %q", heading)
		}
	}

	// Some tests of this page have their headings in a list or a constant.
	for heading, text := range readSections(workloadsPage) {
		if consoleBlock.MatchString(text) && !strings.Contains(tests.String(), fmt.Sprintf("%q", heading)) {
			t.Errorf("no test follows the section %q", heading)
		}
	}
}

// bootForRunbook returns machines whose cluster soon misses a node.
func bootForRunbook(t *testing.T, names ...string) []*machine {
	return bootProgram(t, "orchestrator", "failover: 6s", names...)
}

// formCluster starts a cluster on the first machine. Of the others, those whose names begin with "w" join as workers.
// It returns a command that prints the cluster's one Secret, in which secretValue is.
func formCluster(first *machine, others ...*machine) (getSecrets string) {
	first.t.Helper()
	first.start("orchestrator up")
	for _, m := range others {
		if strings.HasPrefix(m.Name, "w") {
			m.join(first, "worker")
		} else {
			m.join(first, "server")
		}
	}

	getSecrets = curlSecrets(first.succeeds("orchestrator token login", ""))
	first.succeeds(getSecrets+postSecret, "")
	return getSecrets
}

const secretValue = "c2F2ZWQh"

// awaits repeats a script until it succeeds and prints a line with want.
func (m *machine) awaits(script, want string) {
	m.t.Helper()
	m.succeeds(fmt.Sprintf("until { %s; } 2>&1 | grep -F -- '%s'; do sleep 0.25; done", script, want), want)
}

func TestRunbookBeforeYouStopAServer(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3")
	formCluster(machines[0], machines[1:]...)
	machines[0].awaits("orchestrator status", "1 server may fail.")

	openRunbook(t, runbooksPage, "Before you stop a server", machines...).follow()
}

func TestRunbookReplaceAServer(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3", "s4", "w1")
	s1, s2, s3, s4, w1 := machines[0], machines[1], machines[2], machines[3], machines[4]
	getSecrets := formCluster(s1, s2, s3, w1)
	s1.awaits("orchestrator status", "1 server may fail.")

	book := openRunbook(t, runbooksPage, "Replace a server, or its disk", machines...)
	book.followBlock()

	for _, m := range []*machine{s2, w1} {
		m.check(m.node.Kill())
		m.stopUnit()
		m.succeeds("mv /var/lib/orchestrator /var/lib/old-disk", "")
		book.followBlock()
	}

	// The two new disks alone are a majority.
	s1.check(s1.CutPower())
	s2.awaits(getSecrets, secretValue)
	s4.awaits(getSecrets, secretValue)
}

func TestRunbookRemoveANode(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1", "w2")
	s1, w2 := machines[0], machines[2]
	formCluster(s1, machines[1:]...)
	w2.check(w2.CutPower())

	openRunbook(t, runbooksPage, "Remove a node", machines...).follow()
	s1.fails("orchestrator status | grep worker", "")
}

func TestRunbookForgottenNodeComesBack(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "w1")
	s1, w1 := machines[0], machines[1]
	formCluster(s1, w1)
	s1.succeeds("orchestrator forget w1", "")
	w1.stopUnit()
	w1.fails("orchestrator up", "the credential was revoked")
	w1.fails("orchestrator up", "mv /var/lib/orchestrator/worker worker.old")

	openRunbook(t, runbooksPage, "Rejoin a forgotten node", machines...).follow()
	w1.awaits("orchestrator status", "is connected to s1")
}

func TestRunbookServerThatHasLeftJoinsAgain(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2")
	s1, s2 := machines[0], machines[1]
	getSecrets := formCluster(s1, s2)
	s2.succeeds("orchestrator leave", "has left")
	s2.check(s2.node.Wait())

	openRunbook(t, runbooksPage, "Rejoin a server that has left", machines...).follow()
	s2.awaits(getSecrets, secretValue)
}

func TestServerThatHasLeftCanBeRecovered(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2")
	s1, s2 := machines[0], machines[1]
	getSecrets := formCluster(s1, s2)
	s2.succeeds("orchestrator leave", "has left")
	s2.check(s2.node.Wait())
	s1.check(s1.CutPower())

	s2.succeeds("orchestrator recover", "s2 is now the only server")
	s2.succeeds("orchestrator recover", "nothing has changed")
	s2.start("orchestrator up")
	s2.awaits(getSecrets, secretValue)
}

func TestRunbookServerFromAnOldCopy(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3")
	s1, s3 := machines[0], machines[2]
	getSecrets := formCluster(s1, machines[1:]...)
	s3.stop()
	s3.succeeds("cp -a /var/lib/orchestrator/store copy", "")

	// The leader learns that s3 has stored writes that the copy lacks.
	s3.start("orchestrator up")
	s1.succeeds(getSecrets+postSecret, "")
	s1.awaits("orchestrator status", "1 server may fail.")
	s3.stop()
	s3.succeeds("rm -r /var/lib/orchestrator/store && mv copy /var/lib/orchestrator/store", "")

	openRunbook(t, runbooksPage, "A server was rolled back to a disk snapshot", machines...).follow()
	s3.awaits(getSecrets, secretValue)
}

const sleepingStatefulSet = `kubectl apply -f - <<'EOF'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers: [{name: db, image: registry.cluster.local/sleep:1}]
EOF`

func pushSleepImage(m *machine) {
	files := imagefile.Layer{}
	m.check(files.AddProgram("sleep", "sleep"))

	archive, err := imagefile.Image{Entrypoint: []string{"/sleep", "1h"}, Layers: []imagefile.Layer{files}}.Archive()
	m.check(err)

	_, err = m.Run(m.ctx, archive, "orchestrator image push - sleep:1")
	m.check(err)
}

func TestRunbookStatefulSetOnASilentNode(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "kubectl")

	// The blocks are alternatives, so each gets a cluster.
	const getPod = "kubectl get pod db-0 -o jsonpath='{.spec.nodeName} {.status.phase}'"
	for way, ways := 0, 1; way < ways; way++ {
		t.Run(fmt.Sprint(way), func(t *testing.T) {
			machines := bootForRunbook(t, "s1", "w1")
			s1, w1 := machines[0], machines[1]
			s1.Env = append(s1.Env, "KUBECONFIG="+s1.Kubeconfig())
			formCluster(s1, w1)
			pushSleepImage(s1)

			s1.succeeds("kubectl cordon s1 && "+sleepingStatefulSet, "")
			s1.awaits(getPod, "w1 Running")
			s1.succeeds("kubectl uncordon s1", "")
			w1.check(w1.CutPower())
			s1.awaits("orchestrator status", "Lost")
			s1.succeeds(getPod, "w1")

			book := openRunbook(t, runbooksPage, "A StatefulSet pod is on an unreachable node", s1)
			ways = len(book.blocks)
			book.blocks = book.blocks[way : way+1]
			book.follow()
			s1.awaits(getPod, "s1 Running")
		})
	}
}

// restoreFromArchive checks that the files that a runbook has copied bring the cluster back.
func restoreFromArchive(archive *machine) {
	archive.t.Helper()
	archive.succeeds("orchestrator restore -key ../safe/secrets.key cluster.backup", "Restored")
	archive.start("orchestrator up")
	archive.succeeds(curlSecrets(archive.succeeds("orchestrator token login", "")), secretValue)
}

func TestRunbookBackUp(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "archive", "safe")
	s1, archive := machines[0], machines[1]
	formCluster(s1)

	openRunbook(t, runbooksPage, "Back up", machines...).follow()
	s1.check(s1.CutPower())
	restoreFromArchive(archive)
}

func TestRunbookRecoverAndAfterwards(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3", "s4", "s5", "w1", "s6")
	s1, s6 := machines[0], machines[6]
	getSecrets := formCluster(s1, machines[1:6]...)
	s1.awaits("orchestrator status", "2 servers may fail.")
	for _, lost := range machines[2:5] {
		lost.check(lost.CutPower())
	}

	openRunbook(t, runbooksPage, "Recover from a lost quorum", machines...).follow()
	openRunbook(t, runbooksPage, "Rebuild the cluster after a recovery or restore", machines...).follow()
	s6.awaits(getSecrets, secretValue)
	machines[5].awaits("orchestrator status", "is connected to")
}

func TestRunbookDamagedStore(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s1 := bootMachines(t, "s1")[0]
	getSecrets := formCluster(s1)

	getMaps := strings.Replace(getSecrets, "/secrets", "/configmaps", 1)
	for _, name := range []string{"damaged-map", "later-map"} {
		s1.succeeds(getMaps+` -f -d '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "`+name+`"}}'`, "")
	}

	s1.stop()
	s1.succeeds("grep -rl damaged-map /var/lib/orchestrator/store | xargs sed -i s/damaged-map/DAMAGED-MAP/", "")
	s1.fails("orchestrator up", "corrupt")
	s1.succeeds("orchestrator recover -dry-run", "later-map")

	openRunbook(t, runbooksPage, "Recover a damaged store", s1).follow()
	s1.awaits(getSecrets, secretValue)
	s1.fails(getMaps+" | grep -i -e -map", "")
}

func TestRunbookRestoreABackup(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3")
	s1, s2, s3 := machines[0], machines[1], machines[2]
	getSecrets := formCluster(s1, s2)
	s1.succeeds("orchestrator backup cluster.backup && cp cluster.backup /var/lib/orchestrator/secrets.key ../s3", "")
	s1.succeeds(getSecrets+" -f -X DELETE", "")

	book := openRunbook(t, runbooksPage, "Restore a backup", machines...)
	book.followBlock()
	s2.awaits(getSecrets, secretValue)

	s1.check(s1.CutPower())
	s2.check(s2.CutPower())
	book.followBlock()
	s3.awaits(getSecrets, secretValue)
}

func TestRunbookReplaceTheKeys(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3", "archive", "safe")
	s1, s2, s3, archive := machines[0], machines[1], machines[2], machines[3]
	getSecrets := formCluster(s1, s2, s3)
	s3.check(s3.CutPower())

	book := openRunbook(t, runbooksPage, "Rotate keys", machines...)
	book.followBlock()
	s1.succeeds(getSecrets, secretValue)
	archive.fails("orchestrator restore -key ../s3.lib/orchestrator/secrets.key cluster.backup", "-without-secrets")

	s1.succeeds("orchestrator token server", "")
	book.followBlock()
	s1.succeeds(getSecrets, "Unauthorized")

	s1.check(s1.CutPower())
	s2.check(s2.CutPower())
	restoreFromArchive(archive)
}
