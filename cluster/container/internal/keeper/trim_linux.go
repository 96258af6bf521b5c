package keeper

import (
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/chans"
)

// trimOutput follows each write of a command, and enforces Plan.MaxOutput. The command with the most output loses its
// oldest, so each keeps at least an equal share.
func (r *run) trimOutput() {
	if r.plan.MaxOutput == 0 {
		return
	}

	r.commands.trimming.Lock()
	defer r.commands.trimming.Unlock()

	var largest *command
	var most, total int64
	all, allowed := r.commands.listBegun(), r.plan.MaxOutput
	for _, c := range all {
		state := c.report()
		kept := state.Written - state.Dropped
		if kept > most {
			largest, most = c, kept
		}

		total += kept
		allowed = max(allowed, c.MaxOutput)
	}
	if total <= allowed {
		return
	}

	// It drops a little more than it must, so that not each write frees blocks.
	keep := max(most-(total-allowed)-allowed/512, allowed/int64(len(all)))
	largest.change(func() {
		if !largest.removed { // the file may be another command's by now
			largest.output.trim(keep)
		}
	})
}

// listBegun does not wait for the commands that are being started.
func (t *commandTable) listBegun() []*command {
	t.mu.Lock()
	defer t.mu.Unlock()

	return slices.DeleteFunc(slices.Collect(maps.Values(t.byID)), func(c *command) bool {
		return !chans.IsClosed(c.begun)
	})
}

// trim drops all but the latest bytes, and frees their blocks. Where that fails, only eviction holds the limit.
func (r *ring) trim(keep int64) {
	if r.Written-r.Dropped <= keep {
		return
	}

	r.Dropped = r.Written - keep
	f, err := os.OpenFile(r.path, os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer f.Close()

	if _, err := f.WriteAt(r.encode(), 0); err != nil { // the next keeper would take the holes for output
		return
	}

	// All unused places are freed each time, since a block goes only if one hole covers it.
	from := r.placeOf(r.Written)
	to := from + r.Size - keep
	r.freePlaces(f, from, min(to, r.Size))
	r.freePlaces(f, 0, to-r.Size)
}

func (r *ring) freePlaces(f *os.File, from, to int64) {
	punch := func(from, to int64) {
		if from < to {
			_ = unix.Fallocate(descriptor(f), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, from, to-from)
		}
	}

	punch(r.positionOf(from), r.positionOf(to))
	punch(ringHeaderSize+(from+7)/8, ringHeaderSize+to/8)
}
