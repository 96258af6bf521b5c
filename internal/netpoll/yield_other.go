//go:build !linux

package netpoll

import "runtime"

// Yielder yields only to goroutines that are ready to run, on this system.
type Yielder struct{}

// NewYielder returns a Yielder.
func NewYielder() *Yielder { return &Yielder{} }

// Yield calls [runtime.Gosched].
func (*Yielder) Yield() { runtime.Gosched() }

// Close does nothing.
func (*Yielder) Close() {}
