package envd

import (
	"context"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	// metadataPrefix begins the extended attributes that hold a file's metadata.
	metadataPrefix = "user.e2b."
	// maxListBytes bounds a list of entries, which the server holds in memory.
	maxListBytes = 32 << 20
)

// entry describes a file.
type entry struct {
	Name        string            `json:"name"`
	Type        string            `json:"type,omitempty"`
	Path        string            `json:"path"`
	Size        int64             `json:"size,string"`
	Mode        fs.FileMode       `json:"mode"`
	Permissions string            `json:"permissions"`
	Owner       string            `json:"owner"`
	Group       string            `json:"group"`
	Modified    time.Time         `json:"modifiedTime,omitzero"`
	Target      string            `json:"symlinkTarget,omitempty"`
	Metadata    map[string]string `json:"metadata,omitempty"`
}

var fileTypes = map[fs.FileMode]string{
	0:              "FILE_TYPE_FILE",
	fs.ModeDir:     "FILE_TYPE_DIRECTORY",
	fs.ModeSymlink: "FILE_TYPE_SYMLINK",
}

func newEntry(name string, info session.FileInfo) *entry {
	e := &entry{
		Name:        path.Base(name),
		Type:        fileTypes[info.Mode.Type()],
		Path:        name,
		Size:        info.Size,
		Mode:        info.Mode.Perm(),
		Permissions: info.Mode.String(),
		Owner:       info.Owner,
		Group:       info.Group,
		Target:      info.Target,
		Metadata:    map[string]string{},
	}

	if modified := info.Modified.UTC(); modified.Year() >= 1 && modified.Year() <= 9999 { // all that JSON can say
		e.Modified = modified
	}
	if e.Target != "" && !path.IsAbs(e.Target) {
		e.Target = path.Join(path.Dir(name), e.Target)
	}

	for attribute, value := range info.Attributes {
		if key, isMetadata := strings.CutPrefix(attribute, metadataPrefix); isMetadata {
			e.Metadata[key] = value
		}
	}

	return e
}

// estimateBytes returns about how much memory the entry takes.
func (e *entry) estimateBytes() int {
	n := 200 + len(e.Path) + len(e.Target) + len(e.Owner) + len(e.Group)
	for key, value := range e.Metadata {
		n += 50 + len(key) + len(value)
	}
	return n
}

func fileOptions(depth int) session.FileOptions {
	return session.FileOptions{User: root, Depth: depth, Follow: true}
}

type pathRequest struct {
	Path string `json:"path"`
}

type oneEntry struct {
	Entry *entry `json:"entry"`
}

func (t target) statEntry(ctx context.Context, name string) (oneEntry, error) {
	info, err := t.session.Stat(ctx, name, fileOptions(1))
	if err != nil {
		return oneEntry{}, err
	}
	return oneEntry{newEntry(name, info)}, nil
}

func statFile(ctx context.Context, c *call, request *pathRequest) (oneEntry, error) {
	u, err := c.findCaller(ctx)
	if err != nil {
		return oneEntry{}, err
	}
	return c.statEntry(ctx, u.resolve(request.Path))
}

type listRequest struct {
	Path  string `json:"path"`
	Depth int32  `json:"depth"`
}

type entryList struct {
	Entries []*entry `json:"entries,omitempty"`
}

func listDirectory(ctx context.Context, c *call, request *listRequest) (list entryList, _ error) {
	u, err := c.findCaller(ctx)
	if err != nil {
		return list, err
	}

	dir, size := u.resolve(request.Path), 0
	for info, err := range c.session.ReadDir(ctx, dir, fileOptions(int(request.Depth))) {
		if err != nil {
			return list, err
		}

		e := newEntry(path.Join(dir, info.Name), info)
		list.Entries = append(list.Entries, e)

		size += e.estimateBytes()
		if size > maxListBytes {
			return list, errorf(http.StatusInsufficientStorage, "the list has more than %d MiB", maxListBytes>>20)
		}
	}

	return list, nil
}

func makeDirectory(ctx context.Context, c *call, request *pathRequest) (oneEntry, error) {
	u, err := c.findCaller(ctx)
	if err != nil {
		return oneEntry{}, err
	}

	dir := u.resolve(request.Path)
	if err := c.session.Mkdir(ctx, dir, session.FileOptions{User: root, Owner: u.id}); err != nil {
		return oneEntry{}, err
	}

	return c.statEntry(ctx, dir)
}

type moveRequest struct {
	Source      string `json:"source"`
	Destination string `json:"destination"`
}

func moveFile(ctx context.Context, c *call, request *moveRequest) (oneEntry, error) {
	if request.Source == "" || request.Destination == "" {
		return oneEntry{}, invalid("source and destination", "are required")
	}

	u, err := c.findCaller(ctx)
	if err != nil {
		return oneEntry{}, err
	}

	from, to := u.resolve(request.Source), u.resolve(request.Destination)
	if err := c.session.Rename(ctx, from, to, session.FileOptions{User: root, Owner: u.id}); err != nil {
		return oneEntry{}, err
	}

	return c.statEntry(ctx, to)
}

func removeFile(ctx context.Context, c *call, request *pathRequest) (empty, error) {
	if request.Path == "" { // it would mean the whole home
		return empty{}, invalid("path", "is required")
	}

	u, err := c.findCaller(ctx)
	if err != nil {
		return empty{}, err
	}

	return empty{}, c.session.RemoveAll(ctx, u.resolve(request.Path), session.FileOptions{User: root})
}
