package keeper

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/opencontainers/runtime-spec/specs-go"
)

// heldCommand is the description of a command, which crun or runc waits for on descriptor 3. Meanwhile the runtime gets
// what the command is to inherit; to set that once the command runs would miss its first children. That is the Mark,
// and the OOM score, which crun ignores in a description. With the keeper's score, the kernel would kill all other
// pods first.
type heldCommand struct {
	description    []byte
	reader, writer *os.File
}

// holdCommand replaces the file after --process in the arguments of an exec.
func holdCommand(args []string) (h heldCommand, err error) {
	file := &args[slices.Index(args, "--process")+1]
	h.description, err = os.ReadFile(*file)
	if err != nil {
		return h, fmt.Errorf("reading the command's description: %w", err)
	}

	*file = "/proc/self/fd/3"
	h.reader, h.writer, err = os.Pipe()
	return h, err
}

// prepareCrun does what runc does by itself.
func (h heldCommand) prepareCrun(crun *process) {
	var command specs.Process
	if json.Unmarshal(h.description, &command) == nil && command.OOMScoreAdj != nil {
		_ = os.WriteFile(procfs.Path(crun.pid, "oom_score_adj"), []byte(strconv.Itoa(*command.OOMScoreAdj)), 0)
	}
	if command.ConsoleSize != nil {
		delayProgram(crun)
	}
}

// release lets the runtime go on. If a step fails, the runtime has ended, and says why.
func (h heldCommand) release() {
	h.reader.Close() // or the write could outlast the runtime
	_, _ = h.writer.Write(h.description)
	h.writer.Close()
}

func (h heldCommand) close() {
	h.reader.Close()
	h.writer.Close()
}
