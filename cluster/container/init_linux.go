package container

import (
	"debug/elf"
	"fmt"
	"math"
	"path"
	"runtime"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/internal/initcode"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// initFile, in the directory of a run, is the first process of a container with workload.Pod.ReapOrphans. Like a pod's
// pause process it is a few instructions, which need no library and show the container nothing of the machine.
const initFile = "init"

const hasInitProgram = runtime.GOARCH == "amd64" || runtime.GOARCH == "arm64"

// addInit puts the init process before the container's program. It does nothing for a container that joins another PID
// namespace, whose orphans go to that one's first process, or to the keeper.
func (c *containerRun) addInit(b *bundle) error {
	if !c.pod.ReapOrphans || !hasInitProgram || b.plan.SharesPIDs || c.pod.Target != "" {
		return nil
	}

	process := b.spec.Process
	search, _ := b.env.Lookup("PATH")
	program, err := initProgram(runtime.GOARCH, process.Args[0], search)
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
	return nil
}

// initProgram returns an executable for amd64 or arm64 that runs one program, which it finds by the PATH search. Its
// texts are the paths to try, each with a NUL; another NUL; the length of a message in one byte; and the message.
func initProgram(arch, program, search string) ([]byte, error) {
	var texts []byte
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
