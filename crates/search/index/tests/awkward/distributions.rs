//! Seeded rows and queries that are hard for codes or for graphs.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

/// Number of queries of each set.
const QUERIES: usize = 100;

type Row = Vec<f32>;
type Distribution = fn(&mut Source, usize) -> Set;

/// Rows, and queries for them.
pub(crate) struct Set {
    pub(crate) rows: Vec<Row>,
    pub(crate) queries: Vec<Row>,
}

/// Each distribution has a name, and makes a set with a given number of rows.
pub(crate) const ALL: &[(&str, Distribution)] = &[
    ("normal", |s, n| s.draw(n, Source::normal)),
    ("groups of 40", |s, n| s.groups(n, &[40; 3], 0.003)),
    ("a group of 199", |s, n| s.groups(n, &[199], 0.003)),
    ("a group with equal codes", |s, n| {
        s.groups(n, &[n / 30, 20], 0.0005)
    }),
    ("a loose group", |s, n| s.groups(n, &[n / 20], 0.03)),
    ("a group of a third", |s, n| s.groups(n, &[n / 3], 0.003)),
    ("all rows in groups", |s, n| {
        s.groups(n, &vec![25; n / 25], 0.003)
    }),
    ("duplicates", |s, n| s.groups(n, &[5, 30, n / 10], 0.0)),
    ("all rows 20 times", |s, n| {
        s.groups(n, &vec![20; n / 20], 0.0)
    }),
    ("zero rows", |s, n| {
        let mut set = s.draw(n, Source::normal);
        set.rows.iter_mut().step_by(5).for_each(|row| row.fill(0.0));
        set
    }),
    ("an offset dimension", |s, n| {
        s.changed(n, |_, row| row[0] = 60.0 + 0.1 * row[0])
    }),
    ("a small offset dimension", |s, n| {
        s.changed(n, |_, row| row[0] = 15.0 + 0.5 * row[0])
    }),
    ("a dominant dimension", |s, n| {
        s.changed(n, |_, row| row[0] *= 25.0)
    }),
    ("far from the origin", |s, n| {
        s.changed(n, |_, row| row.iter_mut().for_each(|x| *x += 10.0))
    }),
    ("log-normal lengths", |s, n| {
        s.changed(n, |s, row| scale(row, s.number().exp()))
    }),
    ("slightly different lengths", |s, n| {
        s.changed(n, |s, row| scale(row, (0.3 * s.number()).exp()))
    }),
    ("heavy tails", |s, n| {
        s.changed(n, |s, row| {
            row.iter_mut().for_each(|x| *x *= s.number().exp());
        })
    }),
    ("outliers", |s, n| {
        let mut set = s.draw(n, Source::normal);
        for i in 0..n / 400 {
            set.rows[i][i % s.dim] = if i % 2 == 0 { 300.0 } else { -40.0 };
            set.queries[i % QUERIES] = s.near(&set.rows[i], 0.1);
        }
        set.rows.shuffle(&mut s.rng);
        set
    }),
    ("a few rows along one axis", |s, n| {
        let mut set = s.draw(n, Source::normal);
        for (i, row) in set.rows.iter_mut().step_by(n / 3 + 1).enumerate() {
            let length = (s.dim as f32).sqrt();
            row.fill(0.0);
            row[i] = length;
        }
        set
    }),
    ("tight clusters", |s, n| s.clusters(n, 20, 0.001)),
    ("clusters", |s, n| s.clusters(n, 20, 0.08)),
    ("two clusters", |s, n| s.clusters(n, 2, 0.05)),
    ("tight clusters in the last rows", |s, n| {
        let mut set = s.clusters(n / 10, 3, 0.001);
        set.rows
            .splice(..0, s.draw(n - n / 10, Source::normal).rows);
        set
    }),
    ("a plane", |s, n| {
        let axes = [s.normal(), s.normal()];
        s.draw(n, |s| {
            let a = s.number();
            let b = s.number();
            let axes = axes[0].iter().zip(&axes[1]);
            axes.map(|(x, y)| a * x + b * y).collect()
        })
    }),
    ("mostly zeros", |s, n| {
        s.changed(n, |s, row| {
            for x in row {
                *x = if s.rng.random_bool(0.15) {
                    x.abs()
                } else {
                    0.0
                };
            }
        })
    }),
    ("zeros and ones", |s, n| {
        s.changed(n, |_, row| {
            row.iter_mut().for_each(|x| *x = f32::from(*x > 0.5));
        })
    }),
    ("tiny values", |s, n| {
        s.changed(n, |_, row| scale(row, 1e-15))
    }),
    ("huge values", |s, n| {
        s.changed(n, |_, row| scale(row, 1e15))
    }),
    ("queries far away", |s, n| {
        let mut set = s.draw(n, Source::normal);
        set.queries.iter_mut().for_each(|query| scale(query, 50.0));
        set
    }),
    ("queries with a dominant dimension", |s, n| {
        let mut set = s.draw(n, Source::normal);
        for (i, query) in set.queries.iter_mut().enumerate() {
            query[i % s.dim] = 100.0;
        }
        set
    }),
    ("queries between clusters", |s, n| Set {
        rows: s.clusters(n, 50, 0.2).rows,
        queries: s.draw(0, Source::normal).queries,
    }),
];

fn scale(row: &mut [f32], factor: f32) {
    row.iter_mut().for_each(|x| *x *= factor);
}

/// Random numbers and rows.
pub(crate) struct Source {
    rng: StdRng,
    dim: usize,
}

impl Source {
    pub(crate) fn new(seed: u64, dim: usize) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self { rng, dim }
    }

    /// From the standard normal distribution (Box-Muller).
    fn number(&mut self) -> f32 {
        let (radius, angle): (f32, f32) = self.rng.random();
        (-2.0 * (1.0 - radius).ln()).sqrt() * (std::f32::consts::TAU * angle).cos()
    }

    fn normal(&mut self) -> Row {
        (0..self.dim).map(|_| self.number()).collect()
    }

    fn near(&mut self, centre: &[f32], noise: f32) -> Row {
        centre.iter().map(|x| x + noise * self.number()).collect()
    }

    /// Rows and queries of one distribution.
    fn draw(&mut self, n: usize, row: impl Fn(&mut Self) -> Row) -> Set {
        Set {
            rows: (0..n).map(|_| row(self)).collect(),
            queries: (0..QUERIES).map(|_| row(self)).collect(),
        }
    }

    /// Normal rows and queries, each with a change.
    fn changed(&mut self, n: usize, change: impl Fn(&mut Self, &mut Row)) -> Set {
        self.draw(n, |source| {
            let mut row = source.normal();
            change(source, &mut row);
            row
        })
    }

    fn clusters(&mut self, n: usize, count: usize, noise: f32) -> Set {
        let centres: Vec<Row> = (0..count).map(|_| self.normal()).collect();
        self.draw(n, |source| {
            let centre = &centres[source.rng.random_range(0..count)];
            source.near(centre, noise)
        })
    }

    /// Normal rows, among them groups of these sizes. Half of the queries are members, a quarter is
    /// at some distance from one, and the rest is anywhere.
    fn groups(&mut self, n: usize, sizes: &[usize], noise: f32) -> Set {
        let mut rows = Vec::with_capacity(n);
        for &size in sizes {
            let centre = self.normal();
            rows.extend((0..size).map(|_| self.near(&centre, noise)));
        }
        let mut set = self.draw(n - rows.len(), Self::normal);
        for (i, query) in set.queries.iter_mut().take(QUERIES * 3 / 4).enumerate() {
            let member = &rows[self.rng.random_range(0..rows.len())];
            *query = self.near(member, if i < QUERIES / 2 { 0.0 } else { 0.7 });
        }
        set.rows.append(&mut rows);
        set.rows.shuffle(&mut self.rng);
        set
    }
}
