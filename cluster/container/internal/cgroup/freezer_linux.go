package cgroup

import (
	"slices"

	"golang.org/x/sys/unix"
)

// CanFreeze reports whether the cgroup has a freezer.
func (p Path) CanFreeze() bool {
	return p.Has("freezer", "cgroup.freeze") || p.Has("freezer", "freezer.state")
}

// IsFreezing reports whether the cgroup is to be frozen, and has a process that has not stopped yet.
func (p Path) IsFreezing() bool {
	dir := p.in("freezer")
	if Unified() {
		return dir.Sum("cgroup.freeze") == 1 && dir.Sum("cgroup.events", "frozen") == 0
	}
	return slices.Contains(dir.Words("freezer.state"), "FREEZING")
}

// Thaw needs no runtime. It does nothing to a cgroup that is missing.
func (p Path) Thaw() {
	if Unified() {
		_ = p.in("freezer").Write("cgroup.freeze", "0")
	} else {
		_ = p.in("freezer").Write("freezer.state", "THAWED")
	}
}

// KillFrozen ends the frozen processes of the cgroup and of those within it, on version 1, whose freezer holds SIGKILL
// back. They get the signal before they are thawed, so they run no further.
func (p Path) KillFrozen() {
	dir := p.in("freezer")
	state := dir.Words("freezer.state")
	if len(state) == 0 {
		return
	}

	for _, name := range p.Children() {
		p.Child(name).KillFrozen()
	}
	if state[0] == "THAWED" {
		return
	}

	for _, pid := range dir.PIDs() {
		if pid > 1 { // 0 is one of another PID namespace
			_ = unix.Kill(pid, unix.SIGKILL) // it may have ended
		}
	}

	p.Thaw()
}
