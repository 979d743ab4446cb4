//! What the second version changes in the lists of the crate `stop-words`, which are those of NLTK
//! and, for Thai, of stopwords-iso. A text is searched by its nouns, adjectives and full verbs, so
//! these are not stop words. Some words were also misspelt, or read in the wrong encoding.

/// The Arabic list has particles and pronouns up to this word. Months, currencies, numbers and verbs follow.
const ARABIC_LAST: &str = "يا";
/// What some Arabic stop words become when their letters are normalized: Ali, verse, ear.
pub(super) const ARABIC_HOMOGRAPHS: [&str; 3] = ["علي", "ايه", "اذن"];

const CHINESE_CONTENT: &str = "\
    一天 一定 一时 一片 一致 一般 上下 上升 不同 不变 不足 专门 严格 严重 个人 个别 中小 中间 \
    丰富 为主 主张 主要 举行 了解 争取 产生 人们 今天 今年 从事 代替 任务 企图 伟大 使用 依靠 \
    促进 保持 做到 允许 充分 先生 全面 共同 具体 具有 冒 冲 决定 准备 出现 前进 加入 加强 \
    双方 反应 反映 取得 变成 召开 合理 周围 坚决 坚持 基本 处理 复杂 多数 大力 大批 大量 失去 \
    存在 安全 完全 完成 实现 实际 宣布 容易 密切 对应 少数 属于 巨大 巩固 帮助 广大 广泛 应用 \
    开始 开展 引起 强烈 强调 形成 彻底 得出 得到 心里 必然 必要 总结 意思 愿意 成为 战斗 打 \
    扩大 掌握 方便 方面 明显 明确 显著 普通 普遍 最大 最好 最高 有利 有力 有效 构成 根本 欢迎 \
    正常 注意 深入 清楚 满足 特殊 特点 现代 直接 相似 相信 相反 相同 相对 相应 相等 看出 看到 \
    看见 真正 知道 确定 积极 移动 突出 管 练习 组成 结合 结果 绝对 继续 维持 考虑 联系 腾 \
    良好 范围 获得 行为 行动 表明 表示 要求 规定 觉得 认为 认真 认识 说明 赶 转动 转变 转贴 \
    达到 迅速 运用 进入 进步 进行 适应 适当 适用 造成 遇到 遭到 避免 部分 采取 重大 重要 问题 \
    防止 附近 限制 集中 需要 高兴";

/// The words to be taken out of a list, and those to be added, with spaces between them.
fn changes(name: &str) -> (&'static str, &'static str) {
    match name {
        "_arabic_" => ("", "و ف الى كان كانت يكون تكون قبل أيضا وفي وهي"),
        "_chinese_" => (CHINESE_CONTENT, ""),
        "_finnish_" => ("tallä tuotä", "tällä tuota"),
        // Forms of "to be" and "to have" that are nouns too, such as summer, east and aeroplanes.
        "_french_" => (
            "as aura auras avions est fût sommes son été étés étée étées",
            "ceci cela cet cette ici leurs quel quelle quelles quels sans soi",
        ),
        "_german_" => ("anderr machen weg", ""),
        "_hungarian_" => (
            "cikk cikkek cikkeket jó keressünk nagy nagyobb teljes új újabb elõ elõször elõtt elsõ õ õk õket",
            "elő először előtt első ő ők őket",
        ),
        "_italian_" => ("faccia", ""),
        "_portuguese_" => ("tém", "têm"),
        "_russian_" => ("два три лучше хорошо", "всё её ещё неё"),
        // "State", and forms of "to feel" that stand where those of "to be" belong.
        "_spanish_" => (
            "estado estados sentid sentida sentidas sentido sentidos siente sintiendo",
            "sido siendo",
        ),
        "_swedish_" => ("sitta", "sitt"),
        // The list writes the vowel "am" as two characters, and texts as one.
        "_thai_" => (
            "วัน ผล เปิด เปิดเผย ส่ง \u{e49}ง",
            "ท\u{e33} ท\u{e33}ให้ น\u{e33} ส\u{e33}หรับ",
        ),
        _ => ("", ""),
    }
}

/// The corrected words of the list with this name.
pub(super) fn apply(name: &str, list: &[&'static str]) -> Vec<&'static str> {
    let last = list.iter().position(|word| *word == ARABIC_LAST);
    let list = last.map_or(list, |last| &list[..=last]);
    let (removed, added) = changes(name);
    let removed: Vec<&str> = removed.split_whitespace().collect();
    let kept = list.iter().map(|word| word.trim());
    let kept = kept.filter(|word| !removed.contains(word));
    kept.chain(added.split_whitespace()).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::list, *};
    use crate::unicode::composed;

    #[test]
    fn each_correction_changes_its_list() {
        let languages = "arabic chinese danish dutch english finnish french german hungarian italian norwegian \
                         portuguese russian spanish swedish thai";
        for language in languages.split(' ') {
            let name = format!("_{language}_");
            let list = list(&name).unwrap();
            let (removed, _) = changes(&name);
            for word in removed.split_whitespace() {
                assert!(list.contains(&word), "{name} has no {word}");
            }
            for word in apply(&name, list) {
                assert_eq!(composed(&word.to_lowercase()), word, "{name}");
            }
        }
    }
}
