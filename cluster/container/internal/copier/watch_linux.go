package copier

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	watchedEvents = unix.IN_CREATE | unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_MOVE | unix.IN_DELETE |
		unix.IN_MOVE_SELF | unix.IN_ONLYDIR | unix.IN_EXCL_UNLINK

	// firstWatcherID is above the IDs of all containers, and leaves room for any pid.
	firstWatcherID = 0xff00_0000
)

var (
	errWatchedDirGone = fmt.Errorf("it has been removed or moved: %w", fs.ErrNotExist)
	errTooManyWatched = fmt.Errorf("the pod watches too many directories: %w", session.ErrLimit)
)

// watcher is one call of Watch. It holds no directory open, since the kernel would then not report its removal.
type watcher struct {
	tree    *rootTree
	top     string
	depth   int
	each    func(session.FileEvent) error
	inotify int

	dirs      map[int]string // by watch descriptor: the path below top
	nameBytes int            // of dirs
	// commits has the latest moves away from a temporary name. Those of concurrent calls interleave.
	commits     [16]commit
	commitCount int
}

type commit struct {
	cookie   uint32
	replaces bool
}

func (t *rootTree) Watch(ctx context.Context, dir string, depth int, each func(session.FileEvent) error) (err error) {
	w := &watcher{tree: t, top: dir, depth: depth, each: each, dirs: map[int]string{}}
	t.turn.without(func() { w.inotify, err = openInotify() })
	if errors.Is(err, unix.EMFILE) {
		return errTooManyWatched
	} else if err != nil {
		return err
	}

	// Only this goroutine closes the descriptor, since it goes on using the number.
	events := os.NewFile(uintptr(w.inotify), "inotify")
	defer events.Close()
	defer context.AfterFunc(ctx, func() { _ = events.SetReadDeadline(time.Now()) })()

	if err := w.addDir(ctx, "", false); err != nil {
		return err
	}
	if err := w.report(session.WatchStarted, ""); err != nil {
		return err
	}

	for buffer := make([]byte, 16<<10); ; {
		n, err := waitingStream{turn: t.turn, from: events}.Read(buffer)
		if err != nil {
			return err
		}
		if err := w.handleEvents(ctx, buffer[:n]); err != nil {
			return err
		}
	}
}

// openInotify acts as a user that only this copier has. The kernel limits instances and watches by user, and a few pods
// would use up root's. Without root there is no such user.
func openInotify() (int, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	setUserOfThread := func(id uintptr) bool {
		const unchanged = ^uintptr(0)
		_, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, id, unchanged)
		return errno == 0
	}

	own := uintptr(os.Geteuid())
	hasChanged := setUserOfThread(firstWatcherID + uintptr(os.Getpid()))
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if hasChanged && !setUserOfThread(own) { // the next call would get the thread
		os.Exit(1)
	}

	return fd, err
}

func (w *watcher) report(op session.FileOp, name string) error {
	return w.each(session.FileEvent{Op: op, Name: name})
}

// subscribe returns the watch descriptor of a directory, and the directory, opened for reading.
func (w *watcher) subscribe(name string) (int, *os.File, error) {
	p, err := w.tree.find(w.top+"/"+name, unix.O_DIRECTORY|unix.O_NOFOLLOW)
	if err != nil {
		return 0, nil, err
	}
	defer p.Close()

	wd, err := unix.InotifyAddWatch(w.inotify, pathOf(p.File), watchedEvents)
	if errors.Is(err, unix.ENOSPC) {
		return 0, nil, errTooManyWatched
	} else if err != nil {
		return 0, nil, err
	}

	dir, err := os.Open(pathOf(p.File))
	return wd, dir, err
}

// addDir watches a directory and those below it. What a new one has got before that is reported here.
func (w *watcher) addDir(ctx context.Context, name string, isNew bool) error {
	if err := errors.Join(ctx.Err(), filecopy.CheckDepth(name)); err != nil {
		return err
	}

	wd, dir, err := w.subscribe(name)
	if name != "" && filecopy.IsOutOfReach(err) {
		return w.checkTop()
	} else if err != nil {
		return err
	}
	defer dir.Close()

	// A directory that is known by another name has been moved, and that event is still to come.
	if known, isKnown := w.dirs[wd]; isKnown && (known == name || known == "") {
		return nil
	}

	w.nameBytes += len(name) - len(w.dirs[wd])
	w.dirs[wd] = name
	if len(w.dirs) > filecopy.MaxEntries || w.nameBytes > filecopy.MaxNameBytes {
		return errTooManyWatched
	}

	if w.depth == 1 {
		return nil
	}
	return w.addContent(ctx, dir, name, isNew)
}

// checkTop notices that a directory above the watched one has been moved, which no event tells.
func (w *watcher) checkTop() error {
	if _, err := w.tree.Stat(w.top); err != nil {
		return errWatchedDirGone
	}
	return nil
}

func (w *watcher) addContent(ctx context.Context, dir *os.File, dirName string, isNew bool) error {
	for {
		entries, err := dir.ReadDir(128)
		if errors.Is(err, io.EOF) || filecopy.IsOutOfReach(err) {
			return nil
		} else if err != nil {
			return err
		}

		for _, entry := range entries {
			switch name := path.Join(dirName, entry.Name()); {
			case filecopy.IsTemporary(entry.Name()):
			case isNew:
				err = w.reportNew(ctx, name, entry.IsDir(), entry.Type().IsRegular())
			case entry.IsDir() && filecopy.Level(name) < w.depth:
				err = w.addDir(ctx, name, false)
			}

			if err != nil {
				return err
			}
		}
	}
}

func (w *watcher) reportNew(ctx context.Context, name string, isDir, isWritten bool) error {
	if err := w.report(session.FileCreated, name); err != nil {
		return err
	}

	switch {
	case isDir && filecopy.Level(name) < w.depth:
		return w.addDir(ctx, name, true)
	case !isDir && isWritten:
		return w.report(session.FileWritten, name)
	}

	return nil
}

// dropDir stops watching a directory that has been moved, and those below it.
func (w *watcher) dropDir(moved string) {
	below := moved + "/"
	for wd, name := range w.dirs {
		if name == moved || strings.HasPrefix(name, below) {
			_, _ = unix.InotifyRmWatch(w.inotify, uint32(wd)) // it may be gone
			w.forget(wd)
		}
	}
}

func (w *watcher) forget(wd int) {
	w.nameBytes -= len(w.dirs[wd])
	delete(w.dirs, wd)
}

// handleEvents takes what one read has returned, which is whole events.
func (w *watcher) handleEvents(ctx context.Context, data []byte) error {
	for len(data) > 0 {
		var event unix.InotifyEvent
		head, err := binary.Decode(data, binary.NativeEndian, &event)
		if err != nil {
			return err
		}

		end := head + int(event.Len)
		if err := w.handleEvent(ctx, event, unix.ByteSliceToString(data[head:end])); err != nil {
			return err
		}
		data = data[end:]
	}

	return nil
}

func (w *watcher) handleEvent(ctx context.Context, event unix.InotifyEvent, entry string) error {
	is := func(mask uint32) bool { return event.Mask&mask != 0 }
	dirName, isWatched := w.dirs[int(event.Wd)]

	switch name := path.Join(dirName, entry); {
	case is(unix.IN_Q_OVERFLOW):
		return fmt.Errorf("the changes come faster than they are read: %w", session.ErrDropped)
	case !isWatched:
	case is(unix.IN_IGNORED|unix.IN_MOVE_SELF) && dirName == "":
		return errWatchedDirGone
	case is(unix.IN_IGNORED):
		w.forget(int(event.Wd))
	case entry == "": // the directory's parent reports it too
	case filecopy.IsTemporary(entry):
		if is(unix.IN_MOVED_FROM) {
			w.commitCount++
			w.commits[w.commitCount%len(w.commits)] = commit{event.Cookie, filecopy.IsReplacing(entry)}
		}
	case is(unix.IN_MOVED_TO) && slices.Contains(w.commits[:], commit{event.Cookie, true}):
		return w.report(session.FileWritten, name)
	case is(unix.IN_CREATE | unix.IN_MOVED_TO):
		isCommit := is(unix.IN_MOVED_TO) && slices.Contains(w.commits[:], commit{event.Cookie, false})
		return w.reportNew(ctx, name, is(unix.IN_ISDIR), isCommit)
	case is(unix.IN_MOVED_FROM):
		if is(unix.IN_ISDIR) {
			w.dropDir(name)
		}
		return w.report(session.FileMoved, name)
	case is(unix.IN_DELETE):
		return w.report(session.FileRemoved, name)
	case w.isUnnamed(entry, name):
	case is(unix.IN_MODIFY):
		return w.report(session.FileWritten, name)
	case is(unix.IN_ATTRIB):
		return w.report(session.FileChanged, name)
	}

	return nil
}

// isUnnamed recognizes what the kernel calls a file of O_TMPFILE: "/", or "#" and its inode.
func (w *watcher) isUnnamed(entry, name string) bool {
	if strings.TrimRight(entry, "0123456789") != "#" {
		return entry == "/"
	}

	_, err := w.tree.Lstat(w.top + "/" + name)
	return err != nil
}
