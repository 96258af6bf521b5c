package repotest

import (
	"slices"
	"strings"
	"testing"
)

// rooms has, for each package below cluster, the others there that it may import. None may import cluster itself, so
// none can see a Node, a Config or Parts. cluster/DESIGN.md says what each is for.
var rooms = map[string]string{
	"workload":         "internal/schema internal/nfsoptions",
	"internal/schema":  "",
	"internal/ipam":    "internal/claimstore internal/schema",
	"state":            "workload internal/schema internal/ipam internal/keyring internal/plumbing internal/trust",
	"internal/keyring": "internal/schema",

	"glue":                "internal/claimstore internal/storeoffer",
	"internal/claimstore": "",
	"internal/storeoffer": "",

	"internal/trust":       "internal/schema internal/keyring",
	"internal/credentials": "state internal/schema internal/keyring internal/trust",

	"session":           "workload",
	"internal/probing":  "",
	"runner":            "workload session internal/schema internal/podevents internal/probing",
	"runner/process":    "session workload runner internal/podhost internal/podpipe internal/procfs", // nothing of the node that another runner lacks
	"runner/runnertest": "internal/filecopy internal/schema session workload runner internal/poddir internal/podlog internal/podrun",

	"internal/nfsoptions":  "",
	"internal/containerid": "",
	"internal/mountpoint":  "internal/mountinfo",
	"internal/crilog":      "internal/containerid",

	"internal/procfs":   "",
	"internal/podhost":  "workload runner",
	"internal/podpipe":  "",
	"internal/timing":   "",
	"internal/mirror":   "",
	"internal/duty":     "",
	"internal/peer":     "",
	"internal/barrier":  "internal/peer",
	"internal/events":   "workload state",
	"internal/poddir":   "workload internal/crilog internal/procfs",
	"internal/podlog":   "workload internal/events internal/peer internal/poddir internal/crilog",
	"internal/podrun":   "session workload runner internal/podevents internal/podlog internal/crilog internal/schema",
	"internal/podnet":   "workload state runner internal/ipam",
	"internal/volume":   "workload runner internal/mirror internal/poddir internal/schema",
	"internal/ledger":   "workload state internal/schema internal/volume",
	"internal/quota":    "workload",
	"internal/poddisk":  "workload runner internal/mountinfo internal/poddir internal/podlog internal/podrun internal/procfs internal/quota internal/evictions",
	"internal/pressure": "workload runner internal/poddisk internal/evictions",
	"internal/agent": "session workload runner internal/pressure internal/events internal/mirror internal/timing " +
		"internal/poddir internal/podevents internal/podfiles internal/podlog internal/podnet internal/podrun internal/schema " +
		"internal/evictions internal/poddisk internal/probing internal/procfs internal/summary internal/usage",
	"internal/filecall":  "session",
	"internal/filecopy":  "session",
	"internal/snapshots": "",
	"internal/podfiles":  "workload runner internal/poddir",
	"internal/podexec":   "session workload state internal/filecall internal/peer internal/schema internal/snapshots",
	"internal/dataplane": "workload state internal/events internal/schema",

	"internal/view":      "workload state",
	"internal/heartbeat": "workload state internal/schema internal/ipam internal/timing internal/trust",
	"internal/leader":    "session workload internal/events state internal/plumbing internal/schema internal/timing internal/view",
	"internal/page":      "workload state internal/events internal/usage internal/view",

	"internal/cause":     "",
	"internal/podevents": "workload internal/schema",

	"internal/hints":     "state",
	"internal/mountinfo": "",
	"internal/plumbing":  "workload",

	"internal/link":      "",
	"internal/feed":      "workload state internal/keyring internal/schema internal/trust",
	"internal/workerapi": "workload state internal/events internal/feed internal/heartbeat internal/link internal/podevents internal/schema internal/trust internal/volume",
	"internal/uplink": "workload state internal/credentials internal/feed internal/heartbeat internal/link internal/peer internal/schema " +
		"internal/podevents internal/timing internal/trust internal/volume internal/workerapi",
	"internal/dispatcher": "workload state internal/agent internal/barrier internal/events internal/feed internal/heartbeat internal/link " +
		"internal/ledger internal/peer internal/podevents internal/schema " +
		"internal/timing internal/trust internal/volume internal/workerapi",

	"internal/usage":      "workload runner internal/peer internal/schema",
	"internal/conditions": "state internal/events",
	"internal/survey":     "internal/conditions internal/peer",
	"internal/drain":      "workload state internal/leader internal/view",
	"internal/podstream": "session workload state runner internal/events internal/peer internal/podexec internal/podlog " +
		"internal/schema internal/view internal/snapshots",
	"internal/clientapi": "session workload state internal/peer internal/podexec internal/relay internal/schema " +
		"internal/snapshots",

	"internal/evictions":   "",
	"nodestats":            "internal/evictions",
	"internal/kernelstats": "nodestats",
	"internal/summary":     "workload nodestats internal/containerid internal/kernelstats internal/podnet internal/podrun",

	"internal/relay": "state internal/peer",
	"remote":         "session state internal/credentials internal/trust internal/peer internal/podexec internal/podlog internal/relay",

	"kerneltest":           "",
	"internal/upgradetest": "",
	"internal/browsertest": "",
	"internal/sessiontest": "state session workload",
}

// addons are the folders of cluster that stand above it, and import it.
var addons = []string{
	"apiserver", "backup", "container", "csi", "doctor", "ingress", "loadbalancer", "machines", "mover",
	"nfs", "orchestrator", "uninstall", "wireguard",
}

// aboveNode are the internal packages that import cluster, for its addons and its tests.
var aboveNode = []string{"internal/nodeplumbing", "internal/scenarios", "internal/sitetest"}

// benchProgram is no library. It is below cluster only to import the protocol of workers.
const benchProgram = "cluster/internal/benchfleet"

// withoutStore has the rooms that could work on a node that has no replica, each with the package of the store that it
// may import.
var withoutStore = map[string]string{
	"agent":      "",
	"barrier":    "",
	"dataplane":  "",
	"events":     "",
	"mirror":     "",
	"peer":       "",
	"podlog":     "",
	"podnet":     "",
	"podrun":     "",
	"timing":     "",
	"usage":      "",
	"conditions": "",
	"volume":     "",
	"podfiles":   "",
	"poddir":     "raftstore",     // for ErrVersion
	"pressure":   "raftstore/wal", // it wraps the store's file system, if there is one
}

func TestRoomsOfClusterImportDownwards(t *testing.T) {
	const below = module + "/cluster/"
	for _, p := range golist(t, below+"...") {
		room, isBelow := strings.CutPrefix(p.ImportPath, below)
		first, _, _ := strings.Cut(room, "/")
		if slices.Contains(addons, first) || "cluster/"+room == benchProgram || slices.Contains(aboveNode, room) {
			continue
		}

		allowed, known := rooms[room]
		if isBelow && !known {
			t.Errorf("%s is not among the rooms", p.ImportPath)
		}

		exception, hasNoStore := withoutStore[strings.TrimPrefix(room, "internal/")]
		for _, i := range p.Imports {
			other, isRoom := strings.CutPrefix(i, below)
			switch {
			case !isBelow && isRoom && strings.HasSuffix(i, "test"):
				t.Errorf("cluster imports %s", i)
			case !isBelow && slices.Contains(addons, strings.Split(other, "/")[0]):
				t.Errorf("cluster imports its addon %s", i)
			case !isBelow, other == "internal/cause": // the codes are for all rooms
			case i == module+"/cluster" || isRoom && !slices.Contains(strings.Fields(allowed), other):
				t.Errorf("%s imports %s; it may import only %q", room, i, allowed)
			case hasNoStore && part(i) == "raftstore" && i != module+"/"+exception:
				t.Errorf("%s imports %s; it is to take watches and small interfaces", room, i)
			}
		}
	}
}
