package main

var sharedPagesRun = bench("shared-pages", "--workloads shared-pages --targets containers3", "--size 512MiB --duration 500ms --runs 3", "--size 16MiB --duration 50ms --runs 1")

var sharedPages = section{
	name: "shared-pages", commands: []*command{sharedPagesRun},
	tables: []table{{"Forks that read one file", []row{
		{"page cache of eight readers, in sizes of the file", "page cache of eight readers"},
		{"bytes that they fetch, in sizes of the file", "fetched by eight readers"},
		{"processor time of a later reader, as a multiple of a warm local file's", "processor time of a later reader, of a warm local file's"},
	}, []column{values("Shared pages", series{sharedPagesRun, "shared pages: * on containers3"})}}},
}
