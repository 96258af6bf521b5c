package disk

import (
	"errors"
	"io"
	"io/fs"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// file is an open file.
type file struct {
	d      *Disk
	name   string
	n      *inode
	closed bool // under d.mu
}

func (d *Disk) newFileHandle(name string, n *inode) wal.File {
	d.open++
	return &file{d: d, name: name, n: n}
}

// runCall executes a call on an open file. If a fault is injected, it calls onFault instead, to apply the partial
// effect.
func (f *file) runCall(op Op, do func() error, onFault func(Fault)) error {
	op.Name = f.name
	err := f.d.runCall(op, func() error {
		if f.closed {
			return &fs.PathError{Op: op.Kind.String(), Path: f.name, Err: fs.ErrClosed}
		}
		return do()
	})

	if ft := (*injectedError)(nil); errors.As(err, &ft) && onFault != nil {
		f.d.mu.Lock()
		defer f.d.mu.Unlock()
		onFault(ft.Fault)
	}

	return err
}

func (f *file) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.runCall(Op{Kind: Read, Off: off, Len: len(p)}, func() error {
		n = f.n.data.readRange(p, off)
		if n < len(p) {
			return io.EOF
		}
		return nil
	}, nil)
	return n, err
}

// checkCapacity returns ErrFull if a write would exceed the capacity.
func (f *file) checkCapacity(p []byte, off int64) error {
	grow := max(0, off+int64(len(p))-f.n.data.size)
	if f.d.capacity > 0 && f.d.used+grow > f.d.capacity {
		return &fs.PathError{Op: "write", Path: f.name, Err: ErrFull}
	}
	return nil
}

// writeVisible makes a write visible but not durable.
func (f *file) writeVisible(p []byte, off int64) pendingWrite {
	w := pendingWrite{off, readOnlyCopy(p)}
	f.d.used -= f.n.data.size
	w.applyToContents(&f.n.data)
	f.d.used += f.n.data.size
	return w
}

func (f *file) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.runCall(Op{Kind: Write, Off: off, Len: len(p)}, func() error {
		if err := f.checkCapacity(p, off); err != nil {
			return err
		}
		n = len(p)
		if n > 0 {
			f.n.pending = append(f.n.pending, f.writeVisible(p, off))
		}
		return nil
	}, func(ft Fault) {
		n = min(ft.Bytes, len(p))
		if n > 0 {
			f.n.pending = append(f.n.pending, f.writeVisible(p[:n], off))
		}
	})

	return n, err
}

func (f *file) WriteSync(p []byte, off int64) error {
	return f.runCall(Op{Kind: WriteSync, Off: off, Len: len(p)}, func() error {
		if err := f.checkCapacity(p, off); err != nil {
			return err
		}
		f.makeDurable(f.writeVisible(p, off))
		return nil
	}, func(ft Fault) {
		switch {
		case errors.Is(ft.Err, ErrPowerLost):
			if len(p) > 0 {
				f.n.pending = append(f.n.pending, f.writeVisible(p, off))
			}
			return
		case ft.Clean:
			f.writeVisible(p, off)
		}

		if n := min(ft.Bytes, len(p)); n > 0 {
			f.makeDurable(f.writeVisible(p[:n], off))
		}
	})
}

// makeDurable makes a write durable, along with the file size and therefore earlier truncations. Pending writes to the
// same range are updated, because they share pages with this one and cannot bring old data back.
func (f *file) makeDurable(w pendingWrite) {
	var left []pendingWrite
	for _, q := range f.n.pending {
		if q.data != nil {
			left = append(left, q)
			continue
		}
		q.applyToContents(&f.n.durable)
		for i := range left {
			left[i].data = left[i].data[:min(int64(len(left[i].data)), max(0, q.off-left[i].off))]
		}
	}

	f.n.pending = left
	w.applyToContents(&f.n.durable)
	for i := range f.n.pending {
		q := &f.n.pending[i]
		from, to := max(q.off, w.off), min(q.off+int64(len(q.data)), w.off+int64(len(w.data)))
		if from < to {
			q.data = slices.Clone(q.data)
			copy(q.data[from-q.off:to-q.off], w.data[from-w.off:])
		}
	}
}

func (f *file) Sync() error {
	return f.runCall(Op{Kind: Sync}, func() error {
		for i := range f.n.pending {
			f.n.pending[i].applyToContents(&f.n.durable)
		}
		f.n.pending = nil
		return nil
	}, func(ft Fault) {
		if ft.Clean {
			f.n.pending = nil
		}
	})
}

func (f *file) Truncate(size int64) error {
	return f.runCall(Op{Kind: Truncate, Off: size}, func() error {
		f.d.used += size - f.n.data.size
		f.n.data.truncateTo(size)
		f.n.pending = append(f.n.pending, pendingWrite{off: size})
		return nil
	}, nil)
}

func (f *file) Size() (size int64, err error) {
	err = f.runCall(Op{Kind: Size}, func() error {
		size = f.n.data.size
		return nil
	}, nil)
	return size, err
}

// Close works without power too.
func (f *file) Close() error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if f.closed {
		return &fs.PathError{Op: "close", Path: f.name, Err: fs.ErrClosed}
	}
	f.closed = true
	f.d.open--
	return nil
}
