package apiserver

func (w *wiring) wireStreams() error { return nil }
