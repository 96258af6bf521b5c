package apiserver

func (w *wiring) wireControllers() error { return nil }
