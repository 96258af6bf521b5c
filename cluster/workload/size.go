package workload

import (
	"cmp"
	"maps"
	"slices"
)

// Size is the part of a pod that [Pods.Resize] changes. Its amounts are those of "cpu" and "memory", in the units of
// Pod.Requests.
type Size struct {
	// Generation numbers the requests to resize one pod, from 1. The size that the pod was written with has 0. The
	// table sets Generation.
	Generation uint64 `json:"generation,omitempty"`
	// Requests are those of the whole pod, which the scheduler counts. Default: what the containers request together.
	Requests map[string]int64 `json:"requests,omitempty"`
	// SharedLimits are those of [Pod]. A manifest's own "resources" also become limits of the main container, which
	// follow only if Containers has them too.
	SharedLimits map[string]int64 `json:"sharedLimits,omitempty"`
	// Containers may have init containers too, in any order.
	Containers []ContainerSize `json:"containers,omitempty"`
}

// ContainerSize is the part of a container that [Pods.Resize] changes. The fields mean the same as in [Container].
type ContainerSize struct {
	Name     string           `json:"name,omitempty"` // default: the main container
	Requests map[string]int64 `json:"requests,omitempty"`
	Limits   map[string]int64 `json:"limits,omitempty"`
	// RestartOnResize replaces the container's list, unless it is nil in the argument of Resize.
	RestartOnResize []string `json:"restartOnResize,omitempty"`

	// Env, Command and Args are for values that follow from the amounts, such as the size of a heap. They take effect
	// when the container next starts. Env has new values for variables that the container has. Command and Args must
	// have as many words as before. Default: no change.
	Env     map[string]string `json:"env,omitempty"`
	Command []string          `json:"command,omitempty"`
	Args    []string          `json:"args,omitempty"`
}

// resizable are the resources of a Size.
var resizable = []string{"cpu", "memory"}

// Container returns the size of the container with that name, or the zero value.
func (s Size) Container(name string) ContainerSize {
	if i := s.indexOf(name); i >= 0 {
		return s.Containers[i]
	}
	return ContainerSize{}
}

func (s Size) indexOf(name string) int {
	return slices.IndexFunc(s.Containers, func(c ContainerSize) bool { return c.Name == name })
}

// Size returns the pod's amounts in new maps, with all containers but Debug, and without a Generation.
func (p Pod) Size() Size {
	s := Size{Requests: pickResizable(p.Requests), SharedLimits: pickResizable(p.SharedLimits)}
	for _, c := range p.AllContainers() {
		s.Containers = append(s.Containers, ContainerSize{
			Name:            c.Name,
			Requests:        pickResizable(c.Requests),
			Limits:          pickResizable(c.Limits),
			RestartOnResize: slices.Clone(c.RestartOnResize),
		})
	}

	return s
}

// WithSize returns the pod with a whole size, such as one in its [ResizeStatus]. The pod loses the amounts that the
// size lacks, except in containers that the size does not list. WithSize does not modify p's maps and slices.
func (p Pod) WithSize(s Size) Pod {
	p.Requests = replaceResizable(p.Requests, s.Requests)
	p.SharedLimits = replaceResizable(p.SharedLimits, s.SharedLimits)

	if i := s.indexOf(p.MainName()); i >= 0 {
		main := p.mainContainer().WithSize(s.Containers[i])
		p.Limits, p.RestartOnResize = main.Limits, main.RestartOnResize
		p.Env, p.Command, p.Args = main.Env, main.Command, main.Args
	}

	for _, list := range []*[]Container{&p.Init, &p.Containers} {
		*list = slices.Clone(*list)
		for i, c := range *list {
			if j := s.indexOf(c.Name); j >= 0 {
				(*list)[i] = c.WithSize(s.Containers[j])
			}
		}
	}

	return p
}

// WithSize is [Pod.WithSize] for one container.
func (c Container) WithSize(s ContainerSize) Container {
	c.Requests = replaceResizable(c.Requests, s.Requests)
	c.Limits = replaceResizable(c.Limits, s.Limits)
	c.RestartOnResize = s.RestartOnResize
	c.Env = overlay(c.Env, s.Env)

	if len(s.Command) > 0 {
		c.Command = s.Command
	}
	if len(s.Args) > 0 {
		c.Args = s.Args
	}

	return c
}

// AsWritten returns the pod with the size that it had before its first resize. The status stays as it is.
//
// The nodes call this method to compare a pod with what was written.
func (p Pod) AsWritten() Pod {
	if r := p.Status.Resize; r != nil && r.Granted != nil {
		return p.WithSize(r.Written)
	}
	return p
}

// fitsSize reports whether a size lists the pod's containers.
func (p *Pod) fitsSize(s Size) bool {
	return slices.EqualFunc(p.AllContainers(), s.Containers, func(c Container, sized ContainerSize) bool {
		return c.Name == sized.Name
	})
}

func pickResizable(amounts map[string]int64) map[string]int64 {
	return replaceResizable(nil, amounts)
}

// replaceResizable returns a new map with the resizable amounts of from and the other amounts of into, or nil.
func replaceResizable(into, from map[string]int64) map[string]int64 {
	all := map[string]int64{}
	maps.Copy(all, into)
	for _, name := range resizable {
		delete(all, name)
		if amount, has := from[name]; has {
			all[name] = amount
		}
	}

	if len(all) == 0 {
		return nil
	}

	return all
}

// overlay modifies neither map, and may return the first.
func overlay[V any](under, over map[string]V) map[string]V {
	if len(over) == 0 {
		return under
	}

	all := map[string]V{}
	maps.Copy(all, under)
	maps.Copy(all, over)
	return all
}

// raiseAmounts returns the greater of two amounts for each resource. It modifies neither map, and may return the first.
func raiseAmounts(amounts, floor map[string]int64) map[string]int64 {
	raised := maps.Clone(floor)
	maps.DeleteFunc(raised, func(name string, amount int64) bool { return amount <= amounts[name] })
	return overlay(amounts, raised)
}

// mergeSize returns the whole size that results from a request, which has passed checkResizeRequest. from is whole.
func (p *Pod) mergeSize(from, to Size) Size {
	next := Size{SharedLimits: overlay(from.SharedLimits, to.SharedLimits), Containers: slices.Clone(from.Containers)}
	for _, asked := range to.Containers {
		c := &next.Containers[next.indexOf(cmp.Or(asked.Name, p.MainName()))]
		c.Requests = overlay(c.Requests, asked.Requests)
		c.Limits = overlay(c.Limits, asked.Limits)
		c.Env = overlay(c.Env, asked.Env)

		if asked.RestartOnResize != nil {
			c.RestartOnResize = asked.RestartOnResize
		}
		if len(asked.Command) > 0 {
			c.Command = asked.Command
		}
		if len(asked.Args) > 0 {
			c.Args = asked.Args
		}
	}

	next.Requests = overlay(p.sumRequests(next), to.Requests)

	// The main container has what the others leave of the sum.
	resized := p.WithSize(next)
	next.Containers[len(p.Init)].Requests = pickResizable(resized.mainRequests())
	return next
}

// sumRequests returns the most that the containers of a whole size request at one time.
func (p *Pod) sumRequests(s Size) map[string]int64 {
	peak := map[string]int64{}
	for _, name := range resizable {
		var lasting int64 // of the containers that keep running
		for i, c := range s.Containers {
			now := lasting + c.Requests[name]
			if now > peak[name] {
				peak[name] = now
			}
			if i >= len(p.Init) || p.Init[i].Sidecar {
				lasting = now
			}
		}
	}

	return peak
}

// noteWrittenValues adds to the written size of a pod the variables and words that next changes for the first time.
func noteWrittenValues(written *Size, pod Pod, next Size) {
	written.Containers = slices.Clone(written.Containers)
	for i, c := range pod.AllContainers() {
		kept, changed := &written.Containers[i], next.Containers[i]
		for name := range changed.Env {
			kept.Env = overlay(kept.Env, map[string]string{name: c.Env[name]})
		}

		if len(changed.Command) > 0 {
			kept.Command = c.Command
		}
		if len(changed.Args) > 0 {
			kept.Args = c.Args
		}
	}
}
