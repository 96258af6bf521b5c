package api

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// maxEntries bounds the memory for one list of files.
const maxEntries = 10_000

// path needs no check, since the session keeps each path and each link within the container.
func (r *request) path() string { return "/" + r.in.PathValue("path") }

func (r *request) user() string { return r.in.URL.Query().Get("user") }

func writeFile(ctx context.Context, r *request, box sandbox) error {
	mode, err := strconv.ParseUint("0"+r.in.URL.Query().Get("mode"), 8, 9)
	if err != nil {
		return invalid("mode", "must be octal, up to 777")
	}

	opts := session.WriteOptions{User: r.user(), Mode: fs.FileMode(mode), MaxBytes: box.diskLimit()}
	return box.session.WriteFile(ctx, r.path(), r.in.Body, opts)
}

func readFile(ctx context.Context, r *request, box sandbox) error {
	return box.session.ReadFile(ctx, r.path(), r, session.ReadOptions{User: r.user(), MaxBytes: box.readLimit()})
}

func copyIn(ctx context.Context, r *request, box sandbox) error {
	return box.session.CopyIn(ctx, r.path(), r.in.Body, session.WriteOptions{User: r.user(), MaxBytes: box.diskLimit()})
}

func copyOut(ctx context.Context, r *request, box sandbox) error {
	return box.session.CopyOut(ctx, r.path(), r, session.ReadOptions{User: r.user(), MaxBytes: box.readLimit()})
}

func makeDirectory(ctx context.Context, r *request, box sandbox) error {
	return box.session.Mkdir(ctx, r.path(), session.FileOptions{User: r.user()})
}

func removeFile(ctx context.Context, r *request, box sandbox) error {
	return box.session.RemoveAll(ctx, r.path(), session.FileOptions{User: r.user()})
}

func moveFile(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		To string `json:"to"`
	}
	if err := r.decode(&body); err != nil {
		return err
	}

	return box.session.Rename(ctx, r.path(), body.To, session.FileOptions{User: r.user()})
}

// fileStatus is what the API shows of a file.
type fileStatus struct {
	Name     string    `json:"name"`
	Type     string    `json:"type"`
	Size     int64     `json:"size"`
	Mode     string    `json:"mode"`
	Modified time.Time `json:"modified"`
	Owner    string    `json:"owner"`
	Group    string    `json:"group"`
	Target   string    `json:"target,omitempty"`
}

var fileTypes = map[fs.FileMode]string{0: "file", fs.ModeDir: "directory", fs.ModeSymlink: "link"}

func describeFile(info session.FileInfo) fileStatus {
	return fileStatus{
		Name:     info.Name,
		Type:     cmp.Or(fileTypes[info.Mode.Type()], "other"),
		Size:     info.Size,
		Mode:     fmt.Sprintf("%03o", info.Mode.Perm()),
		Modified: info.Modified,
		Owner:    info.Owner,
		Group:    info.Group,
		Target:   info.Target,
	}
}

func statFile(ctx context.Context, r *request, box sandbox) error {
	info, err := box.session.Stat(ctx, r.path(), session.FileOptions{User: r.user()})
	if err != nil {
		return err
	}
	return r.reply(describeFile(info))
}

func listFiles(ctx context.Context, r *request, box sandbox) error {
	depth, err := r.number("depth", 1)
	if err != nil {
		return err
	}

	list := []fileStatus{}
	for info, err := range box.session.ReadDir(ctx, r.path(), session.FileOptions{User: r.user(), Depth: int(depth)}) {
		if err != nil {
			return err
		}
		if len(list) == maxEntries {
			return fmt.Errorf("the list has more than %d entries: %w", maxEntries, session.ErrLimit)
		}
		list = append(list, describeFile(info))
	}

	return r.reply(list)
}

func watchFiles(ctx context.Context, r *request, box sandbox) error {
	depth, err := r.number("depth", 1)
	if err != nil {
		return err
	}

	for event, err := range box.session.Watch(ctx, r.path(), session.FileOptions{User: r.user(), Depth: int(depth)}) {
		if err == nil {
			err = r.sendLine(map[string]any{"op": event.Op, "name": event.Name})
		}
		if err != nil {
			return err
		}
	}

	return nil
}
