#include "DashboardAssets.h"

#include <string.h>

#pragma clang diagnostic ignored "-Wc23-extensions"

static const unsigned char index_html[] = {
#embed "site/index.html"
};
static const unsigned char page_css[] = {
#embed "site/page.css"
};
static const unsigned char icon_svg[] = {
#embed "site/icon.svg"
};
static const unsigned char main_js[] = {
#embed "site/main.js"
};
static const unsigned char model_js[] = {
#embed "site/model.js"
};
static const unsigned char format_js[] = {
#embed "site/format.js"
};
static const unsigned char lanes_js[] = {
#embed "site/lanes.js"
};
static const unsigned char cluster_js[] = {
#embed "site/cluster.js"
};
static const unsigned char build_js[] = {
#embed "site/build.js"
};
static const unsigned char graph_js[] = {
#embed "site/graph.js"
};
static const unsigned char step_js[] = {
#embed "site/step.js"
};
static const unsigned char account_js[] = {
#embed "site/account.js"
};
static const unsigned char statistics_js[] = {
#embed "site/statistics.js"
};
static const unsigned char answers_js[] = {
#embed "site/answers.js"
};
static const unsigned char chart_js[] = {
#embed "site/chart.js"
};
static const unsigned char log_js[] = {
#embed "site/log.js"
};
static const unsigned char project_js[] = {
#embed "site/project.js"
};
static const unsigned char usage_js[] = {
#embed "site/usage.js"
};

static const struct {
    const char *name;
    const unsigned char *bytes;
    size_t count;
} files[] = {
    {"index.html", index_html, sizeof index_html},
    {"page.css", page_css, sizeof page_css},
    {"icon.svg", icon_svg, sizeof icon_svg},
    {"main.js", main_js, sizeof main_js},
    {"model.js", model_js, sizeof model_js},
    {"format.js", format_js, sizeof format_js},
    {"lanes.js", lanes_js, sizeof lanes_js},
    {"cluster.js", cluster_js, sizeof cluster_js},
    {"build.js", build_js, sizeof build_js},
    {"graph.js", graph_js, sizeof graph_js},
    {"step.js", step_js, sizeof step_js},
    {"account.js", account_js, sizeof account_js},
    {"statistics.js", statistics_js, sizeof statistics_js},
    {"answers.js", answers_js, sizeof answers_js},
    {"chart.js", chart_js, sizeof chart_js},
    {"log.js", log_js, sizeof log_js},
    {"project.js", project_js, sizeof project_js},
    {"usage.js", usage_js, sizeof usage_js},
};

const unsigned char *peerbuild_dashboard_file(const char *name, size_t *count) {
    for (size_t index = 0; index < sizeof files / sizeof files[0]; index++) {
        if (strcmp(files[index].name, name) != 0) continue;
        *count = files[index].count;
        return files[index].bytes;
    }
    return NULL;
}
