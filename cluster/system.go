package cluster

import (
	"cmp"
	"os"
	"runtime"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/buildversion"
)

// describeSystem reads the machine's files once for all nodes of a program.
var describeSystem = sync.OnceValue(func() state.NodeSystem {
	read := func(path string) string {
		text, _ := os.ReadFile(path) // another system lacks the file, and only root may read the firmware's
		return string(text)
	}

	release := cmp.Or(read("/etc/os-release"), read("/usr/lib/os-release"))
	return state.NodeSystem{
		OS:        cmp.Or(clipSystemField(findPrettyName(release)), runtime.GOOS),
		Kernel:    clipSystemField(read("/proc/sys/kernel/osrelease")),
		MachineID: clipSystemField(cmp.Or(read("/etc/machine-id"), read("/var/lib/dbus/machine-id"))),
		UUID:      clipSystemField(read("/sys/class/dmi/id/product_uuid")),
		BootID:    clipSystemField(bootid.Read()),
		Version:   clipSystemField(buildversion.Library()),
	}
})

// findPrettyName reads the text of os-release(5).
func findPrettyName(release string) string {
	for line := range strings.Lines(release) {
		if name, found := strings.CutPrefix(line, "PRETTY_NAME="); found {
			return strings.Trim(strings.TrimSpace(name), `"'`)
		}
	}
	return ""
}

func clipSystemField(text string) string {
	text = strings.TrimSpace(text)
	return strings.ToValidUTF8(text[:min(len(text), workerapi.MaxSystemBytes)], "")
}

// findMetricsPort returns that of the first addon that has one.
func (w *wiring) findMetricsPort() uint16 {
	for _, a := range w.attachedAddons() {
		if a.MetricsPort != 0 {
			return a.MetricsPort
		}
	}
	return 0
}
