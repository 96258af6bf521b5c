package mover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// agent is a node's side of the transfers. It works on the node's disk when a server asks.
type agent struct {
	dir     string
	volumes volume.Access // nil on a node that runs no pods
	reserve int64         // 0: the default
	lookUp  func(ctx context.Context, transfer string) (progress, error)
	log     *slog.Logger

	locks chans.Locks // by the path of a stage
}

// job is one request about one claim.
type job struct {
	*agent
	request
	data io.ReadWriter
}

func (a *agent) serve(ctx context.Context, _ string, conn net.Conn) {
	serveRequest(ctx, conn, a.handle)
}

func (a *agent) handle(ctx context.Context, q request, data io.ReadWriter) (answer, error) {
	if q.Op == opHello {
		return answer{}, nil
	}

	j := job{agent: a, request: q, data: data}
	if j.volumes == nil {
		return answer{}, errorOf(ErrUnavailable, "it runs no pods")
	}

	if err := q.Place.Validate(); err != nil {
		return answer{}, err
	}
	if err := j.volumes.CatchUp(ctx, q.Revision); err != nil {
		return answer{}, errorOf(errTryAgain, "it has not caught up with the store: %v", err)
	}

	switch q.Op {
	case opRoom:
		_, err := j.checkRoom(q.Need)
		return answer{}, err
	case opFind:
		return answer{}, j.find()
	case opMeasure:
		usage, err := j.measure(ctx)
		return answer{Usage: usage}, err
	case opSend:
		return answer{}, j.send(ctx)
	case opArchive:
		return answer{}, j.archive(ctx)
	}

	return answer{}, j.changeDisk(ctx)
}

// changeDisk serves the requests that have a stage, one at a time.
func (j job) changeDisk(ctx context.Context) error {
	change := map[string]func(context.Context, stage) error{
		opReceive:   j.receive,
		opExtract:   j.extract,
		opInstall:   j.install,
		opReplace:   j.replace,
		opRetire:    j.retire,
		opReinstate: j.reinstate,
		opClean:     func(_ context.Context, s stage) error { return s.remove(j.dir) },
	}[j.Op]

	if change == nil || !isID(j.Transfer) {
		return errorOf(errors.ErrUnsupported, "it does not know the request %.40q", j.Op)
	}

	s := stageOf(j.claimDir(), j.Transfer, j.Part)
	return j.locks.With(ctx, string(s), func() error { return change(ctx, s) })
}

func (j job) claimDir() string { return j.Place.Dir(j.dir) }
func (j job) content() string  { return j.Place.Content(j.claimDir()) }

// checkDue asks the store whether the request is still wanted, since it may be that of a former leader.
func (j job) checkDue(ctx context.Context, isDue func(progress) bool) (progress, error) {
	p, err := j.lookUp(ctx, j.Transfer)
	if err != nil {
		return p, errorOf(errTryAgain, "it cannot read the transfer: %v", err)
	}
	if !isDue(p) {
		return p, errorOf(errTryAgain, "the request is out of date")
	}
	return p, nil
}

func (j job) isCurrentPass(p progress) bool {
	return p.Attempt == j.Attempt && (p.Phase == Copying || p.Phase == Stopping)
}

func isInstalling(p progress) bool { return p.Phase == Installing }

const maxDefaultReserve = 1 << 30

// checkRoom also returns the bytes that must stay free in the file system that the claim's files are written to.
func (j job) checkRoom(need filetree.Usage) (reserve int64, _ error) {
	disk, err := filetree.ReadDisk(filepath.Dir(j.claimDir()))
	if errors.Is(err, fs.ErrNotExist) {
		disk, err = filetree.ReadDisk(j.dir)
	}
	if err != nil {
		return 0, err
	}

	reserve = j.reserve
	if reserve == 0 {
		reserve = min(disk.Total.Bytes/10, maxDefaultReserve)
	}

	if need.Bytes > 0 || need.Files > 0 {
		err = disk.CheckRoom(need, reserve)
	}
	if j.Place.ImageSize > 0 {
		reserve = 0
	}

	return reserve, err
}

func (j job) noDataError() error { return errorOf(ErrNoData, "%s is missing", j.content()) }

func (j job) find() error {
	_, err := os.Stat(j.content())
	if errors.Is(err, fs.ErrNotExist) {
		return j.noDataError()
	}
	return err
}

// withData calls f with the files of a claim that the node owns.
func (j job) withData(ctx context.Context, f func(*os.Root) error) error {
	root, err := j.volumes.OpenData(ctx, j.Place)
	if errors.Is(err, volume.ErrNoData) {
		return j.noDataError()
	}
	if err != nil {
		return fmt.Errorf("opening %s: %w", j.content(), err)
	}
	defer root.Close()

	return f(root)
}

// measure comes before each move and each restore, so it also refuses a directory that could not be renamed.
func (j job) measure(ctx context.Context) (usage filetree.Usage, err error) {
	dir, dirErr := os.Lstat(j.claimDir())
	parent, parentErr := os.Stat(filepath.Dir(j.claimDir()))
	if dirErr == nil && parentErr == nil && filetree.IsMountPoint(dir, parent) {
		return usage, errorOf(errors.ErrUnsupported, "another file system is mounted at %s", j.claimDir())
	}

	err = j.withData(ctx, func(root *os.Root) (err error) {
		usage, err = filetree.Measure(ctx, root)
		return err
	})

	return usage, err
}

// awaitUnused is the node's own word, since the store also releases the pods of a node that is only cut off.
func (j job) awaitUnused(ctx context.Context) error {
	for waited := time.Duration(0); j.volumes.IsUsed(ctx, j.Place); waited += pollInterval {
		if waited >= patience || !retry.Sleep(ctx, pollInterval) {
			return errorOf(errTryAgain, "a pod still uses the claim")
		}
	}
	return nil
}

func (j job) send(ctx context.Context) error {
	if _, err := j.checkDue(ctx, j.isCurrentPass); err != nil {
		return err
	}

	if !j.Live {
		if err := j.awaitUnused(ctx); err != nil {
			return err
		}
	}

	return j.withData(ctx, func(root *os.Root) error { return filetree.Send(ctx, root, j.data) })
}

func (j job) archive(ctx context.Context) error {
	if !j.Live && j.volumes.IsUsed(ctx, j.Place) {
		return errorOf(ErrInUse, "a pod uses the claim")
	}

	return j.withData(ctx, func(root *os.Root) error {
		if err := filetree.WriteArchive(ctx, root, j.data, j.Live); err != nil {
			return err
		}

		// To a live backup, files that are removed with their claim look like files that a pod has removed.
		return j.withData(ctx, func(now *os.Root) error {
			before, _ := root.Stat(".")
			if after, _ := now.Stat("."); !os.SameFile(before, after) {
				return errorOf(ErrInUse, "the claim was replaced during the backup")
			}
			return nil
		})
	})
}
