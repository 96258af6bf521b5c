package container

import (
	"context"
	"debug/elf"
	"fmt"
	"math"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/initcode"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// initFile, in the directory of a run, is the first process of a container with workload.Pod.ReapOrphans or Idle. Like
// a pod's pause process it is a few instructions, which need no library and show the container nothing of the machine.
const initFile = "init"

const hasInitProgram = runtime.GOARCH == "amd64" || runtime.GOARCH == "arm64"

// addInit puts the init process before the container's program. It does nothing for a container that joins another PID
// namespace, whose orphans go to that one's first process, or to the keeper.
func (c *containerRun) addInit(b *bundle) error {
	if !c.pod.ReapOrphans && !c.pod.Idle || !hasInitProgram || b.plan.SharesPIDs || c.pod.Target != "" {
		return nil
	}

	process := b.spec.Process
	search, _ := b.env.Lookup("PATH")
	program, err := initProgram(runtime.GOARCH, process.Args, search, c.pod.Idle)
	if err != nil {
		return fmt.Errorf("making the container's init process: %w", err)
	}

	// In /dev it leaves no mount point in the writable layer. But it must not leave one in a volume either.
	at := "/dev/.init"
	if slices.ContainsFunc(c.pod.Mounts, func(m workload.Mount) bool { return path.Join("/", m.Path) == "/dev" }) {
		at = "/.init"
	}

	b.files[initFile] = program
	b.bind(initFile, at, "ro", "nosuid", "nodev")
	process.Args = slices.Concat([]string{at}, process.Args)
	if c.pod.Idle { // no other signal ends it
		b.plan.StopSignal = signalNumber("SIGKILL")
	}

	return nil
}

// spareInit makes the kernel kill an idle init process last, since its end frees next to no memory. The spec cannot
// have that score, which commands would get too. For the same reason the process must have forked, and gone to sleep.
func (c *containerRun) spareInit(ctx context.Context, pid int) {
	if !c.pod.Idle || c.runsInGVisor(c.pod) || c.dir.IsPaused(c.record.Ref) {
		return
	}

	// After any failure it has the score of the commands, and is still smaller than each of them.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	for stat := procfs.ReadStat(pid); stat.Name != "."+initFile || stat.State != "S"; stat = procfs.ReadStat(pid) {
		if stat.Start == "" || !retry.Sleep(ctx, time.Millisecond) {
			return
		}
	}

	lowest := procfs.OOMScore(0, 0, true)
	_ = os.WriteFile(procfs.Path(pid, "oom_score_adj"), []byte(strconv.Itoa(lowest)), 0)
}

// initProgram returns an executable for amd64 or arm64 that runs args, whose program it finds by the PATH search. With
// idles it outlives the program, and args may be empty. Its texts are a byte for idles; the paths to try, each with a
// NUL; another NUL; the length of a message in one byte; and the message.
func initProgram(arch string, args []string, search string, idles bool) ([]byte, error) {
	texts := []byte{0}
	if idles {
		texts[0] = 1
	}

	var program string
	if len(args) > 0 {
		program = args[0]
	}

	for _, file := range pathsOfProgram(program, search) {
		texts = append(texts, file+"\x00"...)
	}

	message := fmt.Sprintf("init: %.100q is missing, or cannot be executed\n", program)
	message = message[:min(len(message), math.MaxUint8)]
	texts = append(texts, 0, byte(len(message)))
	texts = append(texts, message...)

	if arch == "amd64" {
		return staticExecutable(elf.EM_X86_64, nil, slices.Concat(initcode.AMD64, texts))
	}

	return staticExecutable(elf.EM_AARCH64, nil, slices.Concat(initcode.ARM64, texts))
}

// pathsOfProgram returns at least one path, and no empty one.
func pathsOfProgram(program, search string) (paths []string) {
	const longestName = 255 // a longer one is in no directory, and must not be repeated for each
	if strings.Contains(program, "/") || len(program) > longestName {
		return []string{program}
	}

	for dir := range strings.SplitSeq(search, ":") {
		paths = append(paths, path.Clean(dir)+"/"+program)
	}

	return paths
}
