package apiserver

func (w *wiring) wireRows() error { return nil }
