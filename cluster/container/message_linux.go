package container

import (
	"cmp"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// messageFile, in the directory of a run, is what the container has at workload.Pod.TerminationMessagePath.
const messageFile = "termination-log"

// addMessageFile leaves the machine's directories and read-only volumes alone, since the runtime would have to make a
// file there.
func (c *containerRun) addMessageFile(b *bundle) {
	at := path.Join("/", cmp.Or(c.pod.TerminationMessagePath, "/dev/termination-log"))
	isInTheWay := func(m workload.Mount) bool {
		v, _ := c.pod.Volume(m.Volume)
		dir := path.Join("/", m.Path)
		return at == dir || strings.HasPrefix(at, dir+"/") &&
			(m.ReadOnly || !isEmptyDir(v))
	}

	if !slices.ContainsFunc(c.pod.Mounts, isInTheWay) {
		b.files[messageFile] = nil
		b.bind(messageFile, at, "rw", "nosuid", "noexec", "nodev")
	}
}

// readMessageFile returns its end, or "" if the run has none.
func (c *containerRun) readMessageFile() string {
	name := filepath.Join(c.dir.Run(c.record.Ref), messageFile)
	if _, err := os.Readlink(name); err == nil && c.layerFS != nil {
		name = c.layerFS.Path(filepath.Join(layerfs.RunDir, messageFile))
	}

	f, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	text := make([]byte, 4<<10)
	_, _ = f.Seek(-int64(len(text)), io.SeekEnd) // a shorter one is read from its start
	n, _ := io.ReadFull(f, text)
	return string(text[:n])
}
