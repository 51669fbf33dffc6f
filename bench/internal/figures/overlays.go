package main

var (
	overlaysRun = &command{
		name: "overlays", setUp: startsRun.setUp, line: startsRun.line + " --overlays", full: "--duration 300ms --runs 3", quick: tiny,
	}
	overlayCommits = on(overlaysRun, "drive3")
)

func overlayDay(agent string) series { return series{overlaysRun, "workday: * on " + agent} }

var overlays = section{
	name: "overlays", commands: []*command{overlaysRun},
	tables: []table{
		{"Step", workdaySteps, []column{
			values("ext4, s", overlayDay("ext4")),
			values("First agent, s", overlayDay("first")),
			values("Further agent, s", overlayDay("further")),
			values("First agent with `--overlay-warm`, s", overlayDay("warmed")),
			speed("First agent's speed, of ext4's", overlayDay("first"), overlayDay("ext4")),
			speed("Further agent's", overlayDay("further"), overlayDay("ext4")),
			speed("With `--overlay-warm`", overlayDay("warmed"), overlayDay("ext4")),
		}},
		{"Other costs, s", []row{
			{"creating the sandbox", "create the sandbox"},
			{"an empty command, which each step includes", "an empty command"},
			{"processor time of daemons and servers, from the creation to the end", "processor time of daemons and servers"},
		}, []column{
			values("ext4", on(overlaysRun, "ext4")),
			values("First agent", on(overlaysRun, "first")),
			values("Further agent", on(overlaysRun, "further")),
			values("First agent with `--overlay-warm`", on(overlaysRun, "warmed")),
		}},
		{"Three edited files and a new `node_modules`", []row{
			{"`sandbox commit --gitignore`", "commit three files"},
			{"`sandbox commit` of all of it", "commit everything"},
			{"for comparison: a mount writes all of it", "write everything through a mount"},
		}, []column{
			values("Seconds", overlayCommits),
			speed("Speed, of the mount's", overlayCommits, series{overlaysRun, "write everything through a mount on drive3"}),
		}},
	},
}
