package cluster

// AfterStep returns p with a function that is called after each step of a start, and at the end of a process.
func (p Processes) AfterStep(f func(step string)) Processes {
	p.afterStep = f
	return p
}
