package container

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// idsLink, in the directory of a pod with a user namespace, has the first of the pod's IDs as its target. A link is
// made whole or not at all, and goes with the directory, once the pod has no process left.
const idsLink = "ids"

// reservedBy is the name under which /etc/subuid and /etc/subgid may keep other programs from Config.UserIDs.
const reservedBy = "clusterparts"

// firstIDOf returns 0 for a pod without IDs of its own.
func (m *linuxMachine) firstIDOf(pod string) (uint32, error) {
	target, err := os.Readlink(filepath.Join(m.dir.Pod(pod), idsLink))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("reading a pod's IDs: %w", err)
	}

	first, err := strconv.ParseUint(target, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("reading the IDs in %s: %w", m.dir.Pod(pod), err)
	}

	return uint32(first), nil
}

// reserveIDs gives a pod its IDs, unless it has them. It precedes registerPod: a registered pod without IDs is one that
// was started without a user namespace.
func (m *linuxMachine) reserveIDs(pod string) error {
	m.reserving.Lock()
	defer m.reserving.Unlock()

	if first, err := m.firstIDOf(pod); first != 0 || err != nil {
		return err
	}

	taken, err := m.listTakenIDs()
	if err != nil {
		return err
	}

	ids := m.cfg.UserIDs.withDefaults()
	first, found := chooseFreeIDs(ids, taken, pod)
	if !found {
		return fmt.Errorf("no IDs are left for its user namespace: of the node's %d from %d, "+
			"other containers, the machine's accounts or /etc/subuid and /etc/subgid have some of each %d",
			ids.Count, ids.First, idsPerPod)
	}

	if err := os.MkdirAll(m.dir.Pod(pod), 0o700); err != nil {
		return err
	}

	return os.Symlink(fmt.Sprint(first), filepath.Join(m.dir.Pod(pod), idsLink))
}

// idSpan has the IDs from first up to, and without, end.
type idSpan struct{ first, end uint64 }

// chooseFreeIDs begins at a place that follows from the pod, so that freed IDs are seldom used again soon.
func chooseFreeIDs(ids IDRange, taken []idSpan, pod string) (first uint32, found bool) {
	blocks := ids.Count / idsPerPod
	start := crc32.ChecksumIEEE([]byte(pod)) % blocks

	for i := range blocks {
		first = ids.First + (start+i)%blocks*idsPerPod
		if !overlapsAny(idSpan{uint64(first), uint64(first) + idsPerPod}, taken) {
			return first, true
		}
	}

	return 0, false
}

func overlapsAny(s idSpan, others []idSpan) bool {
	for _, other := range others {
		if s.first < other.end && other.first < s.end {
			return true
		}
	}
	return false
}

// listTakenIDs returns the IDs of the other pods and of the machine. It reads them each time, since users are added
// while a node runs.
func (m *linuxMachine) listTakenIDs() (taken []idSpan, err error) {
	pods, err := os.ReadDir(m.dir.Pods())
	if err != nil {
		return nil, fmt.Errorf("listing the pods' IDs: %w", err)
	}

	for _, pod := range pods {
		if !isPodID(pod.Name()) {
			continue
		}

		first, err := m.firstIDOf(pod.Name())
		if err != nil {
			return nil, err
		}
		if first != 0 {
			taken = append(taken, idSpan{uint64(first), uint64(first) + idsPerPod})
		}
	}

	for file, parse := range map[string]func(string) []idSpan{
		"/etc/passwd": parseAccountIDs,
		"/etc/group":  parseAccountIDs,
		"/etc/subuid": parseSubordinateIDs,
		"/etc/subgid": parseSubordinateIDs,
	} {
		text, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("reading which IDs the machine uses: %w", err)
		}
		taken = append(taken, parse(string(text))...)
	}

	return append(taken, listUsersInNamespaces()...), nil
}

// listUsersInNamespaces finds the IDs of which this directory knows nothing, such as those of another Runtime's pods.
// A process outside user namespaces does not count, or any container's root could take an ID of each block.
func listUsersInNamespaces() (ids []idSpan) {
	own, _ := os.Readlink("/proc/self/ns/user")
	seen := map[uint32]bool{}
	for _, pid := range procfs.PIDs() {
		var stat unix.Stat_t
		if unix.Stat(procfs.Path(pid, ""), &stat) != nil || stat.Uid < idsPerPod || seen[stat.Uid] {
			continue
		}

		if namespace, err := os.Readlink(procfs.Path(pid, "ns/user")); err == nil && namespace != own {
			seen[stat.Uid] = true
			ids = append(ids, idSpan{uint64(stat.Uid), uint64(stat.Uid) + 1})
		}
	}

	return ids
}

// parseAccountIDs reads /etc/passwd or /etc/group, whose third field is an ID. The fourth of a user is one too.
func parseAccountIDs(text string) (ids []idSpan) {
	for line := range strings.Lines(text) {
		fields := strings.Split(strings.TrimSpace(line), ":")
		for i := 2; i < min(len(fields), 4); i++ {
			if id, err := strconv.ParseUint(fields[i], 10, 32); err == nil {
				ids = append(ids, idSpan{id, id + 1})
			}
		}
	}

	return ids
}

// parseSubordinateIDs reads lines of the form NAME:FIRST:COUNT, and skips the others.
func parseSubordinateIDs(text string) (ids []idSpan) {
	for line := range strings.Lines(text) {
		fields := strings.Split(strings.TrimSpace(line), ":")
		if len(fields) != 3 || fields[0] == reservedBy || strings.HasPrefix(fields[0], "#") {
			continue
		}

		first, firstErr := strconv.ParseUint(fields[1], 10, 32)
		count, countErr := strconv.ParseUint(fields[2], 10, 33)
		if firstErr == nil && countErr == nil && count > 0 {
			ids = append(ids, idSpan{first, first + count})
		}
	}

	return ids
}
