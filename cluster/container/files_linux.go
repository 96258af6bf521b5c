package container

import "os"

// openRoot returns the container's root with all its mounts, as an O_PATH descriptor. Under a runtime whose first
// process is a sandbox, such as gVisor, the error is errors.ErrUnsupported.
func (t *target) openRoot() (*os.File, error) {
	if t.session.Err() != nil {
		return nil, errNotRunning
	}
	return t.dir.OpenRoot(t.ref)
}
