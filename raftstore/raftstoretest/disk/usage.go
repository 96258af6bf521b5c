package disk

import (
	"errors"
	"path/filepath"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Usage implements [wal.UsageFS], with the capacity of [Disk.SetCapacity]. Intercept does not see the call.
func (d *Disk) Usage(dir string) (used, free, total int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for name, n := range d.names {
		if filepath.Dir(name) == filepath.Clean(dir) {
			used += n.data.size
		}
	}
	return used, max(d.capacity-d.used, 0), d.capacity, nil
}

// Usage implements [wal.UsageFS]. It returns errors.ErrUnsupported if the file system below does not. Intercept does
// not see the call.
func (o *Over) Usage(dir string) (used, free, total int64, err error) {
	if below, ok := o.fs.(wal.UsageFS); ok {
		return below.Usage(dir)
	}
	return 0, 0, 0, errors.ErrUnsupported
}
