package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// The subdirectories of a node's directory that have the data of claims.
const (
	ClaimsDir  = "claims"
	VolumesDir = "volumes"
)

// TransferPrefix begins the names of unfinished and of discarded copies in ClaimsDir and VolumesDir. They lie beside
// the data, so that a rename never crosses a mount. No claim and no handle has such a name.
const TransferPrefix = ".transfer-"

// ErrNoData means that a node lacks the directory or the image of a claim.
var ErrNoData = errors.New("the node has no data of the claim")

// Place says where a node keeps the data of a claim. It is the same on every node.
type Place struct {
	Claim     string `json:"claim"`               // namespace/name
	Volume    string `json:"volume,omitempty"`    // of a built-in driver; "" for a plain directory
	Handle    string `json:"handle,omitempty"`    // of Volume
	ImageSize int64  `json:"imageSize,omitempty"` // 0 unless the driver is workload.LoopDriver
}

// Validate returns nil if the names can be parts of paths.
func (p Place) Validate() error {
	if err := p.asClaim().Validate(); err != nil {
		return err
	}
	if p.Volume != "" && manifest.DNSSubdomain(p.Handle) != "" {
		return fmt.Errorf("the volume of claim %s has the invalid handle %.80q", p.Claim, p.Handle)
	}
	return nil
}

func (p Place) asClaim() workload.Claim {
	namespace, name, _ := strings.Cut(p.Claim, "/")
	return workload.Claim{Namespace: namespace, Name: name}
}

// Dir returns the directory that has all that a node keeps for the claim.
func (p Place) Dir(nodeDir string) string {
	if p.Volume == "" {
		return filepath.Join(nodeDir, ClaimsDir, poddir.Name(p.Claim))
	}
	return filepath.Join(nodeDir, VolumesDir, p.Handle)
}

// Content returns the directory or the image with the claim's files, if dir is laid out as Dir is.
func (p Place) Content(dir string) string {
	switch {
	case p.Volume == "":
		return dir
	case p.ImageSize > 0:
		return local(dir).image()
	}
	return local(dir).data()
}

// MakeCopy opens the claim's files in a directory that is laid out as Dir is, and that no pod uses. It makes what is
// missing.
func (p Place) MakeCopy(ctx context.Context, dir string) (*os.Root, error) {
	if p.ImageSize == 0 {
		if err := os.MkdirAll(p.Content(dir), 0o755); err != nil {
			return nil, err
		}
		return os.OpenRoot(p.Content(dir))
	}

	l := local(dir)
	if _, err := os.Stat(l.image()); errors.Is(err, fs.ErrNotExist) {
		if err := l.makeImage(ctx, p.ImageSize); err != nil {
			return nil, err
		}
	}

	return l.openImage(false)
}

// NoteSize is called when the image of a copy has been put into Dir.
func (p Place) NoteSize(nodeDir string) error {
	if p.ImageSize == 0 {
		return nil
	}
	return local(p.Dir(nodeDir)).noteSize(p.ImageSize)
}

// UnmountCopy removes the mount that a node process has left if it died in [Place.MakeCopy].
func UnmountCopy(dir string) error { return local(dir).unmount() }

// openImage returns the files of the image. Unless pods need the mount, it is detached at once: the open directory
// keeps the file system alive, and the kernel cleans up whenever the process ends.
func (l local) openImage(hasUsers bool) (*os.Root, error) {
	if err := l.mount(); err != nil {
		return nil, err
	}

	root, err := os.OpenRoot(l.data())
	if hasUsers {
		return root, err
	}

	unmountErr := l.unmount()
	if err == nil && unmountErr != nil {
		root.Close()
		return nil, unmountErr
	}

	return root, err
}

// CatchUp waits until the node knows its claims and volumes as of a revision, and asks for them if it must.
func (v *Volumes) CatchUp(ctx context.Context, rev uint64) error {
	select {
	case <-v.persistent.started:
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	if err := v.claims.CatchUp(ctx, rev); err != nil {
		return err
	}
	return v.persistent.own.CatchUp(ctx, rev)
}

// Owns reports whether the store has the claim's data on this node.
func (v *Volumes) Owns(p Place) bool {
	if p.Volume == "" {
		_, here := v.claims.Get(p.Claim)
		return here
	}
	return v.persistent.listHandles()[p.Handle]
}

// IsUsed reports whether a pod on this node may use the claim. When in doubt it says true.
func (v *Volumes) IsUsed(ctx context.Context, p Place) bool { return v.cfg.InUse(ctx, p.asClaim()) }

// OpenData opens the files of a claim that the node owns. A claim that has never had a directory gets one.
func (v *Volumes) OpenData(ctx context.Context, p Place) (root *os.Root, err error) {
	if p.Volume == "" {
		return v.openDirectory(p.Claim)
	}

	s := v.persistent
	row, here := s.own.Get(p.Volume)
	if !here || row.Value.Status.Phase != workload.VolumeBound {
		return nil, ErrNoData
	}

	err = s.withLocal(ctx, row.Value.Handle, func(l local) (err error) {
		s.moveRetained(l, row.Value)
		if _, err := os.Stat(p.Content(string(l))); errors.Is(err, fs.ErrNotExist) && row.Value.Status.Size > 0 {
			return ErrNoData
		}
		if err := s.create(ctx, l, row.Value); err != nil {
			return err
		}

		if p.ImageSize > 0 {
			root, err = l.openImage(l.hasUsers(s.Pods))
		} else {
			root, err = os.OpenRoot(l.data())
		}

		return err
	})

	return root, err
}

func (v *Volumes) openDirectory(key string) (*os.Root, error) {
	row, here := v.claims.Get(key)
	if status := row.Value.Status; !here || status.Deleting || !status.New && !v.hasDirectory(key) {
		return nil, ErrNoData
	}

	if err := access.MakeClosed(v.cfg.Dir); err != nil {
		return nil, err
	}
	if err := makeDurably(v.dirOfKey(key)); err != nil {
		return nil, err
	}

	return os.OpenRoot(v.dirOfKey(key))
}

// Exclusively calls f while the claim's image is not mounted, and the node neither makes, grows nor deletes it. No pod
// may use the claim.
func (v *Volumes) Exclusively(ctx context.Context, p Place, f func() error) error {
	if p.Volume == "" {
		return f()
	}

	return v.persistent.withLocal(ctx, p.Handle, func(l local) error {
		if err := l.unmount(); err != nil {
			return err
		}
		return f()
	})
}

// SetAside moves a directory that has no row out of the way of a copy that is to take its name. It removes nothing.
func (v *Volumes) SetAside(p Place, suffix string) error {
	dir, aside := v.dirOfKey(p.Claim), filepath.Join(v.cfg.Dir, setAsideDir, poddir.Name(p.Claim)+"."+suffix)
	if p.Volume != "" {
		dir = string(v.persistent.local(p.Handle))
		aside = dir + "." + suffix
	}

	if err := os.MkdirAll(filepath.Dir(aside), 0o755); err != nil {
		return err
	}
	if err := platform.Rename(dir, aside); err != nil {
		return err
	}

	v.cfg.Logger.Warn("an earlier directory of a claim that moves here is set aside", "claim", p.Claim, "dir", aside)
	return nil
}

// Access is what an addon that moves claims needs of [Volumes].
type Access interface {
	CatchUp(ctx context.Context, rev uint64) error
	Exclusively(ctx context.Context, p Place, f func() error) error
	IsUsed(ctx context.Context, p Place) bool
	OpenData(ctx context.Context, p Place) (root *os.Root, err error)
	Owns(p Place) bool
	SetAside(p Place, suffix string) error
}
