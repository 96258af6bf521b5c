// This file keeps the folder out of the main module's archive, which each importer downloads.
module example.com/place-data

go 1.27.0
