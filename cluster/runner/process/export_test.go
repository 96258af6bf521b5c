package process

// AfterStep returns p with a function that is called after each step of a start, and at the end of a process.
func (p Runner) AfterStep(f func(step string)) Runner {
	p.afterStep = f
	return p
}
