// hnswlib through its own header, behind the protocol that engines.py describes.
//
// Not through its Python module, because that calls a Python function for each row that a filter is asked about.
// For the same reason the filter here is a table with a byte per row.

#include <time.h>
#include <unistd.h>

#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <iostream>
#include <iterator>
#include <memory>
#include <sstream>
#include <string>
#include <vector>

#include "hnswlib/hnswlib.h"

static double cpu_seconds() {
    timespec now;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
    return now.tv_sec + now.tv_nsec * 1e-9;
}

static double resident_mib() {
    std::ifstream file("/proc/self/statm");
    long total, resident;
    file >> total >> resident;
    return double(resident) * sysconf(_SC_PAGESIZE) / 1048576;
}

template <typename T>
static std::vector<T> read(const std::string &path) {
    std::ifstream file(path, std::ios::binary | std::ios::ate);
    if (!file) {
        std::cerr << path << " cannot be read\n";
        std::exit(1);
    }
    std::vector<T> values(size_t(file.tellg()) / sizeof(T));
    file.seekg(0);
    file.read(reinterpret_cast<char *>(values.data()), std::streamsize(values.size() * sizeof(T)));
    return values;
}

struct Filter : hnswlib::BaseFilterFunctor {
    std::vector<uint8_t> passes;
    bool operator()(hnswlib::labeltype row) override { return passes[row] != 0; }
};

int main(int argc, char **argv) {
    if (argc < 8) {
        std::cerr << "usage: build|serve SET INDEX ip|l2 DIM M EF_CONSTRUCTION\n";
        return 2;
    }
    const std::string mode = argv[1], folder = argv[2], path = argv[3], metric = argv[4];
    const size_t dim = std::stoul(argv[5]), m = std::stoul(argv[6]), ef_construction = std::stoul(argv[7]);
    std::unique_ptr<hnswlib::SpaceInterface<float>> space;
    if (metric == "ip") {
        space.reset(new hnswlib::InnerProductSpace(dim));
    } else {
        space.reset(new hnswlib::L2Space(dim));
    }
    if (mode == "build") {
        const auto base = read<float>(folder + "/base.f32");
        const size_t rows = base.size() / dim;
        const double before = cpu_seconds();
        hnswlib::HierarchicalNSW<float> index(space.get(), rows, m, ef_construction);
        for (size_t row = 0; row < rows; row++) {
            index.addPoint(base.data() + row * dim, row);
        }
        const double spent = cpu_seconds() - before;
        index.saveIndex(path);
        std::printf("{\"cpu_seconds\": %.6f}\n", spent);
        return 0;
    }
    const auto queries = read<float>(folder + "/queries.f32");
    const double before = resident_mib();
    hnswlib::HierarchicalNSW<float> index(space.get(), path);
    std::printf("{\"memory_mib\": %.1f}\n", resident_mib() - before);
    std::fflush(stdout);
    std::string line;
    while (std::getline(std::cin, line)) {
        std::istringstream words(line);
        size_t ef, top_k;
        std::string passing;
        words >> ef >> top_k >> passing;
        Filter filter;
        if (passing != "100") {
            filter.passes = read<uint8_t>(folder + "/filter_" + passing + ".u8");
        }
        index.setEf(ef);
        std::vector<int64_t> found(queries.size() / dim * top_k, -1);
        const double start = cpu_seconds();
        for (size_t query = 0; query < queries.size() / dim; query++) {
            auto hits = index.searchKnn(queries.data() + query * dim, top_k, passing != "100" ? &filter : nullptr);
            for (size_t at = query * top_k; !hits.empty(); hits.pop()) {
                found[at++] = int64_t(hits.top().second);
            }
        }
        const double spent = cpu_seconds() - start;
        std::printf("{\"cpu_seconds\": %.6f, \"found\": [", spent);
        for (size_t i = 0; i < found.size(); i++) {
            std::printf("%s%lld", i ? ", " : "", static_cast<long long>(found[i]));
        }
        std::printf("]}\n");
        std::fflush(stdout);
    }
}
