package keeper

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
)

// heldCommand is the description of a command, which crun waits for on descriptor 3. crun ignores the OOM score in that
// description, so the command would have the keeper's, and the kernel would kill all other pods first. To set the score
// once the command runs would miss its first children. So crun gets the score before it can start anything.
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

// release lets the runtime with that pid go on. If a step fails, the runtime has ended, and says why.
func (h heldCommand) release(pid int) {
	var process struct{ OOMScoreAdj *int }
	if json.Unmarshal(h.description, &process) == nil && process.OOMScoreAdj != nil {
		_ = os.WriteFile(procfs.Path(pid, "oom_score_adj"), []byte(strconv.Itoa(*process.OOMScoreAdj)), 0)
	}

	h.reader.Close() // or the write could outlast the runtime
	_, _ = h.writer.Write(h.description)
	h.writer.Close()
}

func (h heldCommand) close() {
	h.reader.Close()
	h.writer.Close()
}
