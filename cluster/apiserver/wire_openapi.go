package apiserver

func (w *wiring) wireOpenAPI() error { return nil }
