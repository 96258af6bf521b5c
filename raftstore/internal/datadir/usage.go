package datadir

import (
	"path/filepath"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Usage is the size of a data directory and the space on its file system, in bytes.
type Usage struct{ Used, Free, Total int64 }

// MeasureUsage opens no file, and waits as long as the disk does. fsys is the one that the caller has configured,
// without wrappers.
func (d *Dir) MeasureUsage(fsys wal.FS) (Usage, error) {
	measurer, ok := fsys.(wal.UsageFS)
	if !ok {
		return Usage{Used: d.Log.Stats().SegmentBytes}, nil
	}

	var sum Usage
	for _, sub := range []string{"", "wal", "snapshots"} {
		used, free, total, err := measurer.Usage(filepath.Join(d.path, sub))
		if err != nil {
			return Usage{}, err
		}

		sum.Used += used
		if sum.Total == 0 || total > 0 && free < sum.Free { // the log may have a disk of its own
			sum.Free, sum.Total = free, total
		}
	}

	return sum, nil
}
