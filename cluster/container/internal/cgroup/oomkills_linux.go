package cgroup

// OOMKills returns how many of the cgroup's processes the kernel has killed for lack of memory.
func (p Path) OOMKills() int64 {
	if Unified() {
		return p.in("memory").Sum("memory.events", "oom_kill")
	}
	return p.in("memory").Sum("memory.oom_control", "oom_kill")
}
